"""Stories of the search for silent faults."""

import pytest

from support.silent_faults.search import search
from support.systems.installed import Machines
from support.systems.installed import machines as machines


@pytest.mark.release
@pytest.mark.needs("debootstrap", "docker-registry")
def test_disturbed_host_is_repaired_or_its_fault_is_named(machines: Machines) -> None:
    assert search(machines, range(8)) == []
