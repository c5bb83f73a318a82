"""One hollow cluster for all tests of this folder; its logs are shown on failure."""

import pytest

from support.clients.python_clients import (
    leave_nothing_to_the_next_test as leave_nothing_to_the_next_test,
)
from support.clients.python_clients import official as official
from support.clusters.hollow_fixtures import kubectl as kubectl
from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import pytest_runtest_makereport as pytest_runtest_makereport
from support.clusters.hollow_fixtures import running_cluster

hollow = pytest.fixture(running_cluster, scope="session", name="hollow")
