"""A data directory of the last version in which helm waited by default is opened by today's."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from support import released
from support.clusters import helm, hollow
from support.clusters.helm import apply, wait_for
from support.clusters.lab import Kubectl
from support.waiting import until

pytestmark = pytest.mark.release
WAITED_BY_DEFAULT = released.THIRD
CONTENT = helm.inline({"templates/app.yaml": helm.WORKLOAD})
BEFORE = {"silent": "", "waiting": "true", "hasty": "false"}
"""The annotation `wherry.io/helm-wait` by name."""
SLOW = {"chartContent": CONTENT, "values": {"gate": {"a": "b"}}, "timeout": "5s", "backOffLimit": 0}


@contextmanager
def running(python, directory, port):
    flags = hollow.command(directory / "data", port, "--enable=helm")
    flags.remove("--ephemeral")
    log = directory / "up.log"
    argv = [python, "-P", "-m", "wherry.cli", *flags]
    with log.open("wb") as out, subprocess.Popen(argv, stdout=out, stderr=out) as process:
        try:
            until(lambda: process.poll() is not None or hollow.READY in log.read_text(), "up")
            assert process.poll() is None, log.read_text()
            kubeconfig = str(directory / "data/admin.kubeconfig")
            yield Kubectl(helm.program("kubectl"), kubeconfig, "kube-system")
        finally:
            process.terminate()


def versions(kubectl):
    """Return what a run of helm would change."""
    records = kubectl.json("secrets", "-lowner=helm")["items"]
    deployments = kubectl.json("deployments", *BEFORE)["items"]
    return (
        {each["metadata"]["name"]: each["metadata"]["resourceVersion"] for each in records},
        [(each["metadata"]["uid"], each["metadata"]["generation"]) for each in deployments],
    )


def test_no_release_is_touched_and_old_helm_charts_keep_waiting(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(helm.program("helm").parent), prepend=":")
    port = hollow.first_port()
    with running(released.checkout(WAITED_BY_DEFAULT, tmp_path / "old"), tmp_path, port) as kubectl:
        until(lambda: kubectl.printed("get", "clusterrolebinding", "wherry:helm:kube-system"), "on")
        apply(
            kubectl, "blocked", chartContent=CONTENT, valuesSecrets=[{"name": "s", "keys": ["k"]}]
        )
        wait_for(kubectl, "blocked", "MissingInput")
        for name, wait in BEFORE.items():
            apply(kubectl, name, wait=wait, chartContent=CONTENT)
        for name in BEFORE:
            wait_for(kubectl, name, "Deployed")
        before = versions(kubectl)

    with running(sys.executable, tmp_path, port) as kubectl:
        query = ("get", "helmchart", "blocked", *BEFORE, "-ojsonpath={..waitByDefault}")
        until(lambda: kubectl.printed(*query) == "true true false false", "a pass over each")
        for name in BEFORE:
            wait_for(kubectl, name, "Deployed")
        assert versions(kubectl) == before

        apply(kubectl, "new", chartContent=CONTENT)
        wait_for(kubectl, "new", "Deployed")
        # `replace` drops annotations and finalizers.
        kubectl("replace", "-f-", stdin=json.dumps(helm.helm_chart("silent", **SLOW)))
        apply(kubectl, "waiting", wait="true", **SLOW)
        apply(kubectl, "new", **SLOW)
        for name in ("silent", "waiting"):
            wait_for(kubectl, name, "UpgradeFailed", "the earlier version runs as revision 3")
        wait_for(kubectl, "new", "NotReady", "revision 2 is deployed")

        kubectl("annotate", "helmchart", "silent", "wherry.io/helm-wait=false")
        wait_for(kubectl, "silent", "NotReady", "revision 4 is deployed")
