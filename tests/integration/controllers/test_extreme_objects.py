"""Objects with extreme numbers, lengths and counts, on hollow nodes; the lab has the long run."""

from pathlib import Path

import pytest

from support.alert_receivers import http_receiver
from support.clusters.hollow import lasting_cluster
from support.clusters.kit import named
from support.extremes.run import Run
from support.ports import claim_row
from support.search import sized
from wherry.control.gateway_definitions import own_definitions
from wherry.machine.process_plan import PORTS
from wherry.testing.client import Client


def children(pid):
    tasks = Path(f"/proc/{pid}/task").glob("*/children")
    found = [int(word) for file in tasks for word in file.read_text().split()]
    return {f"{Path(f'/proc/{each}/comm').read_text().strip()} {each}": each for each in found}


@pytest.mark.release
def test_extreme_objects_crash_no_process_and_spare_other_namespaces(tmp_path):
    flags = ("--enable=ingress,alerts", "--nodes=2")
    with (
        lasting_cluster(tmp_path / "data", claim_row(len(PORTS) + 2), *flags) as up,
        Client(up.kubeconfig) as admin,
        http_receiver() as mock,
    ):
        settings = {"urls": mock.url, "for": "1s"}
        admin.apply(named("Secret", "wherry-alerts", stringData=settings), namespace="kube-system")
        for name in own_definitions():
            admin.wait(f"crd/{name}", "condition=Established", timeout=180)
        run = Run(admin, children(up.pid), mock, tmp_path, seed=1)
        try:
            report = run.run(sized(120, release=360), per_round=60)
        finally:
            print(run.report)
        assert not report.failures
        assert len(report.peak_mib) >= 7
        assert set(report.accepted) == set(run.kinds) > {"Pod", "StatefulSet", "HTTPRoute"}
        logs = {file.name: file.read_text() for file in (up.directory / "logs").glob("*.log")}
        assert [name for name, text in logs.items() if "Traceback" in text] == []
