"""`scripts/bench versus` runs from end to end; its figures are not looked at."""

import json
import os
import subprocess

import pytest

from comparelib import servers
from support import ROOT
from support.programs import missing

pytestmark = [pytest.mark.release, pytest.mark.needs("etcd")]


@pytest.mark.parametrize(
    ("flags", "row"), [((), "memory after the load"), (("--gitops",), "apply an unchanged object")]
)
def test_versus_measures_both_masters(tmp_path, flags, row):
    if servers.find("kube-apiserver") is None:
        missing("kube-apiserver", "run scripts/programs")
    report = tmp_path / "report.json"
    subprocess.run(
        [ROOT / "scripts/bench", "versus", "--small", "--administrator", *flags, "--json", report],
        check=True,
        timeout=900,
        env=os.environ | {"WHERRY_ENV": "dev"},
    )
    lines = {each["line"] for each in json.loads(report.read_text())}
    assert {f"{row}: Wherry", f"{row}: Kubernetes", f"{row}: ratio"} <= lines
