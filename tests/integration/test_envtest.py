"""The stand-ins for etcd and kube-apiserver, started as controller-runtime's envtest starts them."""

import json
import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.ports import claim
from wherry.client.clock import SystemClock
from wherry.pki.certificates import create_ca, create_signing_key, issue
from wherry.pki.subject import Subject

pytestmark = pytest.mark.integration
CLOCK = SystemClock()
NAMESPACES = "/api/v1/namespaces"
SHOP = f"{NAMESPACES}/shop"
POD = {"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}


def until(condition: Callable[[], object]) -> None:
    deadline = CLOCK.monotonic() + 120
    while not condition():
        assert CLOCK.monotonic() < deadline
        time.sleep(0.05)


def listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


class Suite:
    """What envtest prepares: the programs' paths, an authority for each side, the admin's client."""

    def __init__(self, directory: Path, *flags: str, token_key: bytes = b"") -> None:
        script = 'eval "$("$@")"; printf "%s\\n" "$TEST_ASSET_ETCD" "$TEST_ASSET_KUBE_APISERVER"'
        etcd, apiserver = subprocess.check_output(
            [
                "sh",
                "-c",
                script,
                "sh",
                sys.executable,
                "-m",
                "wherry.cli",
                "envtest",
                "env",
                *flags,
            ],
            env={**os.environ, "XDG_CACHE_HOME": str(directory / "it's a $cache")},
            text=True,
        ).splitlines()
        now = CLOCK.now()
        servers, clients = create_ca("envtest", now_s=now), create_ca("envtest", now_s=now)
        serving = issue(servers, Subject("s", hosts=("127.0.0.1",), server=True), now_s=now)
        admin = issue(clients, Subject("admin", ("system:masters",)), now_s=now)
        for name, data in {
            "apiserver.crt": serving.certificate,
            "apiserver.key": serving.key,
            "clients.crt": clients.certificate,
            "sa.key": token_key or create_signing_key(),
            "admin.pem": admin.certificate + admin.key,
        }.items():
            (directory / name).write_bytes(data)
        self._tls = ssl.create_default_context(cadata=servers.certificate.decode())
        self._tls.load_cert_chain(directory / "admin.pem")
        self.etcd_port, self.port = claim(2)
        self.etcd = [etcd, f"--listen-client-urls=http://127.0.0.1:{self.etcd_port}"]
        self.apiserver = [
            apiserver,
            "--allow-privileged=true",
            "--authorization-mode=RBAC",
            "--bind-address=127.0.0.1",
            f"--cert-dir={directory}",
            f"--client-ca-file={directory}/clients.crt",
            "--disable-admission-plugins=ServiceAccount",
            f"--etcd-servers=http://127.0.0.1:{self.etcd_port}",
            f"--secure-port={self.port}",
            f"--service-account-issuer=https://127.0.0.1:{self.port}/",
            f"--service-account-key-file={directory}/sa.crt",
            f"--service-account-signing-key-file={directory}/sa.key",
            "--service-cluster-ip-range=10.0.0.0/24",
        ]

    @contextmanager
    def running(self) -> Iterator[None]:
        with subprocess.Popen(self.apiserver) as process:
            try:
                until(lambda: listens(self.port) or process.poll() is not None)
                assert self.code("GET", "/healthz") == 200
                until(lambda: self.code("GET", f"{NAMESPACES}/default") == 200)
                assert self.code("POST", NAMESPACES, {"metadata": {"name": "shop"}}) == 201
                yield
            finally:
                process.terminate()
        assert process.returncode == 0

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        with closing(HTTPSConnection("127.0.0.1", self.port, context=self._tls)) as connection:
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, {"Content-Type": "application/json"})
            reply = connection.getresponse()
            return reply.status, reply.read()

    def code(self, method: str, path: str, body: object = None) -> int:
        return self.ask(method, path, body)[0]

    def get(self, path: str) -> Any:
        return json.loads(self.ask("GET", path)[1])

    def names(self, path: str) -> list[str]:
        return [each["metadata"]["name"] for each in self.get(path)["items"]]


def test_by_default_a_suite_finds_only_what_it_made(tmp_path: Path) -> None:
    old = rsa.generate_private_key(65537, 2048)
    key = old.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    suite = Suite(tmp_path, token_key=key)
    with suite.running():
        assert suite.names(f"{SHOP}/configmaps") == []
        account = f"{SHOP}/serviceaccounts"
        assert suite.code("POST", account, {"metadata": {"name": "default"}}) == 201
        assert suite.code("POST", f"{account}/default/token", {"spec": {}}) == 201
        assert suite.code("POST", f"{SHOP}/pods", POD) == 201
        assert "volumes" not in suite.get(f"{SHOP}/pods/p")["spec"]
        assert suite.names("/api/v1/services") == ["kubernetes"]
        assert suite.names("/api/v1/nodes") == []


def test_with_gc_dependents_and_namespaces_go_and_no_pod_appears(tmp_path: Path) -> None:
    suite = Suite(tmp_path, "--controllers", "gc")
    with suite.running():
        spec = {"selector": {"a": "b"}, "template": POD | {"metadata": {"labels": {"a": "b"}}}}
        owners = f"{SHOP}/replicationcontrollers"
        assert suite.code("POST", owners, {"metadata": {"name": "o"}, "spec": spec}) == 201
        uid = suite.get(f"{owners}/o")["metadata"]["uid"]
        owner = {"apiVersion": "v1", "kind": "ReplicationController", "name": "o", "uid": uid}
        dependent = {"metadata": {"name": "d", "ownerReferences": [owner]}}
        assert suite.code("POST", f"{SHOP}/configmaps", dependent) == 201
        assert suite.code("DELETE", f"{owners}/o", {"propagationPolicy": "Background"}) == 200
        until(lambda: not suite.names(f"{SHOP}/configmaps"))
        assert suite.names(f"{SHOP}/pods") == suite.names(f"{SHOP}/events") == []
        size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
        volume = {"metadata": {"name": "c"}, "spec": size}
        assert suite.code("POST", f"{SHOP}/persistentvolumeclaims", volume) == 201
        assert suite.code("DELETE", SHOP) == 200
        until(lambda: suite.code("GET", SHOP) == 404)


def test_with_all_a_pod_runs_and_has_a_log(tmp_path: Path) -> None:
    suite = Suite(tmp_path, "--controllers", "all", "--nodes", "2")
    with suite.running():
        assert suite.names("/api/v1/nodes") == ["node-0", "node-1"]
        assert suite.code("POST", f"{SHOP}/pods", POD) == 201
        until(lambda: suite.get(f"{SHOP}/pods/p")["status"]["phase"] == "Running")
        assert suite.code("GET", f"{SHOP}/pods/p/log") == 200
        until(lambda: suite.names(f"{SHOP}/serviceaccounts") == ["default"])


def test_both_programs_end_with_a_suite_that_is_killed(tmp_path: Path) -> None:
    suite = Suite(tmp_path)
    script = '"$1" "$2" & shift 2; "$@" & wait'
    with subprocess.Popen(["sh", "-c", script, "sh", *suite.etcd, *suite.apiserver]) as test:
        try:
            until(lambda: listens(suite.port) and listens(suite.etcd_port))
            with closing(HTTPConnection("127.0.0.1", suite.etcd_port)) as connection:
                connection.request("GET", "/health")
                assert json.load(connection.getresponse()) == {"health": "true"}
        finally:
            test.kill()
    until(lambda: not listens(suite.port) and not listens(suite.etcd_port))
