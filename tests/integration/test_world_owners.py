"""Garbage collection in the simulated world, while its processes are killed."""

import pytest

from support.world import owners

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("seed", range(1, 3))
def test_nothing_is_collected_that_has_a_living_owner(seed: int) -> None:
    assert owners.run(seed).collected
