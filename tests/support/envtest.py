"""Starts the stand-ins for etcd and kube-apiserver as controller-runtime's envtest does."""

import json
import os
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from support.ports import claim
from support.waiting import until
from wherry.client.clock import SystemClock
from wherry.pki.certificates import create_ca, create_signing_key, issue
from wherry.pki.subject import Subject

CLOCK = SystemClock()
NAMESPACES = "/api/v1/namespaces"


def listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


class Suite:
    """What envtest prepares: the programs' paths, an authority for each side, the admin's
    client.
    """

    def __init__(
        self, directory: Path, *flags: str, token_key: bytes = b"", programs: Sequence[str] = ()
    ) -> None:
        etcd, apiserver = programs or _programs(directory, flags)
        now = CLOCK.now()
        servers = create_ca("envtest", now_s=now)
        clients = create_ca("envtest", now_s=now)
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


def _programs(directory: Path, flags: Sequence[str]) -> list[str]:
    script = 'eval "$("$@")"; printf "%s\\n" "$TEST_ASSET_ETCD" "$TEST_ASSET_KUBE_APISERVER"'
    return subprocess.check_output(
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
