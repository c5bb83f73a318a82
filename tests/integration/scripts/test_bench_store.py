"""`scripts/bench store` runs from end to end; its figures are not looked at."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from support import ROOT

pytestmark = pytest.mark.needs("etcd")


def measured(directory: Path, *arguments: str | Path) -> str:
    """Run the bench; return the names of its figures."""
    report = directory / "report.json"
    subprocess.run(
        [ROOT / "scripts/bench", "store", *arguments, "--quick", "--json", report],
        check=True,
        timeout=900,
        env={**os.environ, "WHERRY_ENV": "dev"},
    )
    lines = json.loads(report.read_text())
    assert {"line", "value", "unit", "goal", "holds"} == set(lines[0])
    return "\n".join(one["line"] for one in lines)


def test_the_bench_measures_both_stores_at_rest(tmp_path: Path) -> None:
    assert "idle" in measured(tmp_path, "idle")


@pytest.mark.release
def test_every_part_of_the_bench_measures_something(tmp_path: Path) -> None:
    plot = tmp_path / "plot.png"
    words = measured(tmp_path, "--plot", plot)
    for part in ("put 1 KB", "linearizable get", "serializable", "list of 500", "watch,", "idle"):
        assert part in words
    for part in ("failover", "hand-over", "memory", "disk", "restart", "catches up"):
        assert part in words
    assert plot.read_bytes().startswith(b"\x89PNG")
