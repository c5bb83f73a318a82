"""One lab for all tests of this folder: 3 masters, 2 nodes, the demo deployed."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from support.clusters.lab import Lab, running_lab

GRACE = "--controller-manager-arg=--node-monitor-grace-period=30s"
"""Three heartbeats: `cut_node` waits that long, under load."""


@dataclass(frozen=True)
class Cluster:
    """The shared lab and what its `up` printed."""

    lab: Lab
    printed: str


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the files with labs of their own first, so that the shared lab does not idle beside
    them.
    """
    ours = [item for item in items if item.get_closest_marker("cluster")]
    sharing = {item.path for item in ours if "cluster" in item.fixturenames}
    items.sort(key=lambda item: item.path in sharing)


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with running_lab("--masters", "3", "--nodes", "2", GRACE) as (lab, printed):
        yield Cluster(lab, printed)


@pytest.fixture(scope="session")
def lab(cluster: Cluster) -> Lab:
    return cluster.lab
