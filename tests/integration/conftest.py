"""A hollow cluster for each file that asks for one; its logs are shown on failure.

And a containerd for each module that plays its stories on one.
"""

from support.agent.containerd_world import containerd as containerd
from support.agent.containerd_world import play as play
from support.clusters.hollow_fixtures import hollow as hollow
from support.clusters.hollow_fixtures import kubectl as kubectl
from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import pytest_runtest_makereport as pytest_runtest_makereport
from support.clusters.kit import template as template
