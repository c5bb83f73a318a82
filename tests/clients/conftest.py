"""A hollow cluster for each file that asks for one; its logs are shown on failure."""

from support.clients.python_clients import (
    leave_nothing_to_the_next_test as leave_nothing_to_the_next_test,
)
from support.clients.python_clients import official as official
from support.clusters.hollow_fixtures import hollow as hollow
from support.clusters.hollow_fixtures import kubectl as kubectl
from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import pytest_runtest_makereport as pytest_runtest_makereport
