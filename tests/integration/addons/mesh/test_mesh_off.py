"""Starts without `--enable mesh`, while a sidecar and a policy exist, and with it again."""

import random
import subprocess
import sys
from contextlib import contextmanager

import pytest

from support.clusters.hollow import READY, HollowCluster, command, first_port
from support.waiting import until

pytestmark = pytest.mark.release
WHERRY = [sys.executable, "-m", "wherry.cli"]
POLICIES = "/apis/security.istio.io/v1/namespaces/default/peerauthentications"
PODS = "/api/v1/namespaces/default/pods"
STRICT = {
    "apiVersion": "security.istio.io/v1",
    "kind": "PeerAuthentication",
    "metadata": {"name": "strict"},
    "spec": {"mtls": {"mode": "STRICT"}},
}
POD = {
    "metadata": {"name": "web", "labels": {"sidecar.istio.io/inject": "true"}},
    "spec": {"containers": [{"name": "web", "image": "web"}]},
}


def test_up_status_and_why_report_leftovers_after_mesh_is_disabled(tmp_path):
    port = first_port(random.Random())
    log = tmp_path / "up.log"

    @contextmanager
    def up(*more):
        argv = [each for each in command(tmp_path / "data", port, *more) if each != "--ephemeral"]
        with (
            log.open("wb") as out,
            subprocess.Popen([*WHERRY, *argv], stdout=out, stderr=out) as run,
        ):
            try:
                until(lambda: run.poll() is not None or READY in log.read_text(), "the start")
                assert run.poll() is None, log.read_text()
                yield HollowCluster(tmp_path / "data", port, run.pid)
            finally:
                run.terminate()

    def wherry(*words):
        return subprocess.run([*WHERRY, *words], capture_output=True, text=True, check=False).stdout

    def status():
        return wherry("status", "--data-dir", str(cluster.directory))

    def reason():
        conditions = cluster.ask(f"{POLICIES}/strict")[1].get("status", {}).get("conditions", [{}])
        return conditions[0].get("reason")

    def sidecar():
        spec = cluster.ask(f"{PODS}?dryRun=All", method="POST", body=POD)[1].get("spec", {})
        return next(iter(spec.get("initContainers", ())), None)

    with up("--enable", "mesh", "--mesh-image", "example.org/envoy:1") as cluster:
        assert until(sidecar, "injection")["image"] == "example.org/envoy:1"
        assert cluster.ask(PODS, method="POST", body=POD)[0] == 201
        until(lambda: cluster.ask(POLICIES, method="POST", body=STRICT)[0] == 201, "the definition")
        until(lambda: reason() == "Accepted", "Pilot's status")
        assert "--enable mesh" not in status()

    with up() as cluster:
        until(lambda: "without --enable mesh" in log.read_text(), "the warning")
        until(lambda: reason() == "MeshOff", "the corrected status")
        assert "pods with a sidecar (1, such as default/web)" in status()
        said = wherry("why", "--kubeconfig", str(cluster.kubeconfig))
        assert "pod/web has a sidecar, but the add-on mesh is off" in said
        assert "peerauthentication/strict protects no new pod" in said

    with up("--enable", "mesh") as cluster:
        until(lambda: reason() == "Accepted", "Pilot's status")
        assert "--enable mesh" not in status()

    with up() as cluster:
        until(lambda: "without --enable mesh" in log.read_text(), "the warning")
        for path in (f"{POLICIES}/strict", f"{PODS}/web?gracePeriodSeconds=0"):
            assert cluster.ask(path, method="DELETE")[0] == 200
        until(lambda: "resolved: this master runs without" in log.read_text(), "its end")
