"""`wherry up --ingress`, and the process of its pod: with the files of its image and its own rights."""

import http.client
import json
import subprocess
import sys
from contextlib import aclosing, closing, contextmanager

import pytest
import uvloop

from lablib.images.ingress import python_files
from support.clusters.hollow import hollow_cluster, until
from support.ports import claim
from wherry.addons.ingress.cluster import NAME, NAMESPACE
from wherry.addons.ingress.rest_api import RestApi
from wherry.addons.ingress.views import GATEWAY, GATEWAY_CLASS, HTTP_ROUTE
from wherry.api import kinds
from wherry.api.errors import ConflictError, NotFoundError, UnavailableError
from wherry.cli.ingress import IngressFlags

pytestmark = pytest.mark.integration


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
    for name, path in python_files():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).symlink_to(path)
    environment = as_pod(cluster, NAME, directory)
    flags = ["--bind-address=127.0.0.1", "--service-account-dir=.", "--state-dir=s"]
    flags += [f"--{name}-port={claim(1)[0]}" for name in ("http", "https", "status")]
    command = [sys.executable, "-S", "-m", "wherry.addons.ingress", *flags]
    with subprocess.Popen(command, cwd=directory, env=environment) as process:
        try:
            yield process
        finally:
            process.terminate()
    assert process.returncode == 0


def test_from_the_flag_to_a_request_and_back(cluster, tmp_path, capfd):
    def get(kind, name, namespace="default"):
        status, found = cluster.ask(kind.path(namespace, name))
        return found if status == 200 else {}

    def create(kind, spec):
        body = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": {"name": "a"}}
        return cluster.ask(kind.path("default"), method="POST", body=body | {"spec": spec})[0]

    (port,) = claim(1)
    listeners = [{"name": "a", "port": port, "protocol": "HTTP"}]
    redirect = {"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}
    until(lambda: get(kinds.INGRESS_CLASS, "wherry"), "the manifest")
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
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as client:
            client.request("GET", "/x", headers={"Host": "shop"})
            assert client.getresponse().getheader("location") == "https://shop/x"
        until(lambda: get(GATEWAY, "a").get("status"), "the Gateway's status")
        until(lambda: len(get(kinds.SERVICE, NAME, NAMESPACE)["spec"]["ports"]) == 3, "the port")
        until(lambda: "InvalidBackend" in str(get(kinds.EVENT, "")), "the Event")
    assert '"GET /x HTTP/1.1"' in capfd.readouterr().out
    assert get(kinds.DAEMON_SET, NAME, NAMESPACE)
    IngressFlags().write_manifest(cluster.directory / "manifests")
    until(lambda: not get(kinds.DAEMON_SET, NAME, NAMESPACE), "the removal")


def test_the_rest_client_pages_watches_and_tells_errors_apart(cluster, tmp_path):
    cluster.ask(
        kinds.SERVICE_ACCOUNT.path(NAMESPACE), method="POST", body={"metadata": {"name": "t"}}
    )
    binding = {
        "metadata": {"name": "t"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "t", "namespace": NAMESPACE}],
    }
    assert cluster.ask(kinds.ROLE_BINDING.path("default"), method="POST", body=binding)[0] == 201
    environment, kind = as_pod(cluster, "t", tmp_path), kinds.SECRET
    bearer = {"Authorization": f"Bearer {(tmp_path / 'token').read_text()}"}
    until(lambda: cluster.ask(kind.path("default"), headers=bearer, user=None)[0] == 200, "rights")

    async def main():
        with closing(RestApi(environment, tmp_path)) as api:
            for name in "abc":
                large = {"metadata": {"name": name}, "stringData": {"k": "x" * 100_000}}
                await api.create(kind, json.dumps(large).encode(), "default")
            first = await api.list(kind, "default", limit=2)
            rest = await api.list(kind, "default", continue_token=first.continue_token)
            assert (len(first.items), len(rest.items)) == (2, 1)
            with pytest.raises(ConflictError):
                await api.delete(kind, "a", "default", uid="another")
            await api.delete(kind, "a", "default")
            async with aclosing(api.watch(kind, "default", revision=first.revision)) as stream:
                (event,) = await anext(stream)
            assert (event.type, json.loads(event.object)["metadata"]["name"]) == ("DELETED", "a")
            assert await api.delete_collection(kind, "default") == ""
            with pytest.raises(NotFoundError):
                await api.get(kind, "b", "default")
        nobody = environment | {"KUBERNETES_SERVICE_PORT": str(claim(1)[0])}
        with pytest.raises(UnavailableError):
            await RestApi(nobody, tmp_path).get(kind, "a", "default")

    uvloop.run(main())
