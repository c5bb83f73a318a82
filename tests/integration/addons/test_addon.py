"""The examples of docs/new-controller.md: an add-on in a temporary folder, and a process of one's
own.
"""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.clusters.hollow import hollow_cluster
from support.waiting import until
from wherry.api.kinds import CONFIG_MAP, LEASE
from wherry.machine.addons import write_manifests
from wherry.pki.certificates import identity

PAGE = (ROOT / "docs/new-controller.md").read_text()
EXPIRY, MAIN, MASTER, RIGHTS = re.findall(r"```(?:python|yaml)\n(.*?)```", PAGE, re.DOTALL)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    path = tmp_path_factory.mktemp("path")
    files = {
        "expiry/expiry.py": EXPIRY,
        "expiry/master.py": MASTER,
        "expiry/manifests/rights.yaml": RIGHTS,
    }
    for name, text in files.items():
        file = path / "wherry/addons" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    directory = tmp_path_factory.mktemp("up")
    environment = {**os.environ, "PYTHONPATH": str(path)}
    with hollow_cluster(directory, "--enable", "expiry", environment=environment) as running:
        yield running


def expires(cluster, name, annotation="example.com/expires"):
    """Create a ConfigMap that has expired, and wait for its deletion."""
    body = {"metadata": {"name": name, "annotations": {annotation: "2001-01-01T00:00:00Z"}}}
    assert cluster.ask(CONFIG_MAP.path("default"), method="POST", body=body)[0] == 201
    until(lambda: cluster.ask(CONFIG_MAP.path("default", name))[0] == 404, f"the end of {name}")


def test_an_add_on_is_supervised_and_has_only_its_own_rights(cluster):
    def leader():
        lease = cluster.ask(LEASE.path("kube-system", "addon-expiry"))[1]
        return int(lease["spec"]["holderIdentity"].rpartition("_")[2])

    def may_list(plural):
        return cluster.ask(f"/api/v1/{plural}", user="addon-expiry")[0] == 200

    expires(cluster, "a")
    first = leader()
    certificate = cluster.pki("addon-expiry.crt")
    assert str(certificate) in Path(f"/proc/{first}/cmdline").read_text().split("\0")
    assert identity(certificate.read_bytes())[0] == "system:addon:expiry"
    assert (may_list("configmaps"), may_list("secrets")) == (True, False)

    os.kill(first, signal.SIGTERM)
    until(lambda: not Path(f"/proc/{first}").exists(), "the end of the process")
    expires(cluster, "b")
    assert leader() != first

    write_manifests(cluster.directory / "manifests", ())
    until(lambda: not may_list("configmaps"), "the removal of the add-on's rights")


def test_example_controller_runs_as_a_standalone_process(cluster, tmp_path):
    (tmp_path / "expiry.py").write_text(EXPIRY.replace("example.com/expires", "example.com/own"))
    (tmp_path / "main.py").write_text(MAIN)
    environment = {**os.environ, "KUBECONFIG": str(cluster.kubeconfig)}
    with subprocess.Popen([sys.executable, "main.py"], cwd=tmp_path, env=environment) as process:
        try:
            expires(cluster, "c", "example.com/own")
        finally:
            process.kill()
