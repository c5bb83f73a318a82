"""`wherry up --ingress`, with its process on the master; and `wherry ingress` with a pod's
rights.
"""

import base64
import gzip
import http.client
import os
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from support.clusters.hollow import hollow_cluster
from support.ports import claim
from support.waiting import until
from wherry.addons.ingress.cluster_view import NAME, NAMESPACE
from wherry.api import kinds
from wherry.api.gateway import GATEWAY, GATEWAY_CLASS, HTTP_ROUTE
from wherry.machine.addons import write_manifests

pytestmark = pytest.mark.needs("haproxy")


def as_pod(cluster, account, directory):
    """Write the files of a ServiceAccount of kube-system; return a pod's environment."""
    _, made = cluster.ask(
        kinds.SERVICE_ACCOUNT.path(NAMESPACE, account, "token"), method="POST", body={}
    )
    (directory / "token").write_text(made["status"]["token"])
    (directory / "ca.crt").symlink_to(cluster.pki("ca.crt"))
    port = str(cluster.ports["secure"])
    return {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": port}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with hollow_cluster(tmp_path_factory.mktemp("up"), "--ingress") as running:
        yield running


@contextmanager
def controller(cluster, directory):
    environment = as_pod(cluster, NAME, directory) | {"PATH": os.environ["PATH"]}
    flags = ["--bind-address=127.0.0.1", "--service-account-dir=.", "--state-dir=s"]
    flags += [f"--{name}-port={claim(1)[0]}" for name in ("http", "https", "status")]
    command = [Path(sys.executable).with_name("wherry"), "ingress", *flags]
    with subprocess.Popen(command, cwd=directory, env=environment) as process:
        try:
            yield process
        finally:
            process.terminate()
    assert process.returncode == 0


def location(port):
    client = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    with closing(client), suppress(ConnectionRefusedError):
        client.request("GET", "/x", headers={"Host": "shop"})
        return client.getresponse().getheader("location")
    return None


def test_ingress_flag_enables_routing_end_to_end(cluster, tmp_path, capfd):
    def get(kind, name, namespace="default"):
        status, found = cluster.ask(kind.path(namespace, name))
        return found if status == 200 else {}

    def create(kind, spec):
        meta = {"name": "a", "annotations": {"wherry.io/address": "shared"}}
        body = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta}
        return cluster.ask(kind.path("default"), method="POST", body=body | {"spec": spec})[0]

    (port,) = claim(1)
    listeners = [{"name": "a", "port": port, "protocol": "HTTP"}]
    redirect = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}

    def delivered():
        part = get(kinds.SECRET, f"{NAME}-0", NAMESPACE).get("data", {}).get("haproxy.tgz.part", "")
        return gzip.decompress(base64.b64decode(part))

    until(delivered, "the files of the pods")
    with controller(cluster, tmp_path) as process:
        until(lambda: process.poll() or get(GATEWAY_CLASS, "wherry").get("status"), "the class")
        backend = {"service": {"name": "nope", "port": {"number": 80}}}
        assert create(kinds.INGRESS, {"defaultBackend": backend}) == 201
        assert create(GATEWAY, {"gatewayClassName": "wherry", "listeners": listeners}) == 201
        assert create(HTTP_ROUTE, {"rules": [{"filters": [{"type": "URLRewrite"}]}]}) == 422
        assert (
            create(HTTP_ROUTE, {"parentRefs": [{"name": "a"}], "rules": [{"filters": [redirect]}]})
            == 201
        )
        until(lambda: get(HTTP_ROUTE, "a").get("status"), "the route's status")
        until(lambda: location(port) == "https://shop/x", "the redirect")
        until(lambda: get(GATEWAY, "a").get("status"), "the Gateway's status")
        until(lambda: len(get(kinds.SERVICE, NAME, NAMESPACE)["spec"]["ports"]) == 3, "the port")
        until(lambda: "InvalidBackend" in str(get(kinds.EVENT, "")), "the Event")
    assert '"GET /x HTTP/1.1"' in capfd.readouterr().out
    until(lambda: b"HTTPRoute_default_a" in delivered(), "the route in the files of the pods")
    until(lambda: get(kinds.DAEMON_SET, NAME, NAMESPACE), "the DaemonSet")
    write_manifests(cluster.directory / "manifests", ())
    until(lambda: not get(kinds.DAEMON_SET, NAME, NAMESPACE), "the removal")
    until(lambda: not delivered(), "the removal of the keys")
