"""A hollow cluster for each file that asks for one; its logs are shown on failure.

And a containerd for each module that plays its stories on one.
"""

import pytest

from support.agent.containerd_world import containerd as containerd
from support.agent.containerd_world import play as play
from support.clusters.hollow_fixtures import kubectl as kubectl
from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import pytest_runtest_makereport as pytest_runtest_makereport
from support.clusters.hollow_fixtures import running_cluster
from support.clusters.kit import template as template

# To start a cluster costs less than a minute of its idling beside other files.
hollow = pytest.fixture(running_cluster, scope="module", name="hollow")
