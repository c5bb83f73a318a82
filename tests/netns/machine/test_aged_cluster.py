"""A cluster with 30 MB in each of Secrets, pods and a custom kind, and 100 definitions."""

from pathlib import Path

import pytest

from support.clusters.aged import Life
from support.clusters.master_hosts import machines
from support.search import sized


@pytest.mark.release
def test_large_cluster_restarts_paginates_restores_and_adds_a_master(tmp_path: Path) -> None:
    with machines(tmp_path, 3) as three:
        life = Life(three, scale=1, pods=sized(300, release=2_000))
        life.live()
        assert life.complaints() == []
