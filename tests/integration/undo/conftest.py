"""One hollow cluster for the tests of `wherry undo`, and a namespace for each."""

from collections.abc import Iterator

import pytest

from support.clusters.hollow import HollowCluster, first_port, lasting_cluster
from support.clusters.kept import with_files
from support.clusters.undo import Shop, new_shop


@pytest.fixture(scope="module")
def hollow(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HollowCluster]:
    """A cluster with a store of its own, from which the values of Secrets can be read."""
    home = tmp_path_factory.mktemp("undo")
    with lasting_cluster(home / "data", first_port(), with_files(home / "volumes")) as cluster:
        yield cluster


@pytest.fixture
def shop(hollow: HollowCluster) -> Iterator[Shop]:
    with new_shop(hollow.kubeconfig, hollow.directory) as made:
        yield made
