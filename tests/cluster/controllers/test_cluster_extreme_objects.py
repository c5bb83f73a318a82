"""1,000 objects with extreme numbers, lengths and counts, with all add-ons and a real node."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from support.alert_receivers import http_receiver
from support.clusters.kit import named
from support.clusters.lab import running_lab
from support.extremes.run import Run
from wherry.testing.client import Client

pytestmark = pytest.mark.release
ADD_ONS = "alerts,backup,helm,ingress,mesh,multicluster"
OBJECTS = int(os.environ.get("WHERRY_EXTREME_OBJECTS", 1000))
SEED = int(os.environ.get("WHERRY_EXTREME_SEED", 1))


def test_extreme_objects_crash_no_process_and_spare_other_namespaces(tmp_path):
    with running_lab("--masters=1", "--nodes=1", "--no-demo", f"--enable={ADD_ONS}") as (lab, _):
        server = re.search(r"https://([\d.]+)", Path(lab.kubeconfig).read_text())[1]
        route = subprocess.check_output(["ip", "-j", "route", "get", server], text=True)
        rows = (line.split() for line in lab("status").splitlines())
        processes = {row[1]: int(row[2]) for row in rows if row[2:] and row[2].isdecimal()}
        for foreign in ("containerd", "registry"):  # Go reserves more address space than the cap
            processes.pop(foreign, None)
        with (
            Client(lab.kubeconfig) as admin,
            http_receiver(json.loads(route)[0]["prefsrc"]) as mock,
        ):
            settings = named("Secret", "wherry-alerts", stringData={"urls": mock.url, "for": "10s"})
            admin.apply(settings, namespace="kube-system")
            run = Run(admin, processes, mock, tmp_path, SEED)
            logs = Path("/var/lib/wherry") / lab.name / "log"
            try:
                report = run.run(OBJECTS, per_round=100)
            finally:
                print(run.report)
                shutil.copytree(logs, tmp_path / "log")
        assert {"agent", "proxy", "dns", "addon-mesh"} <= processes.keys()
        assert set(report.accepted) == set(run.kinds)
        assert report.running_pods
        assert not report.failures
        texts = {file.name: file.read_text(errors="replace") for file in logs.rglob("*.log")}
        assert [name for name, text in texts.items() if "Traceback" in text] == []
