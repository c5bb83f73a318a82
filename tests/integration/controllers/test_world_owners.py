"""Garbage collection in the simulated world, while its processes are killed."""

import pytest

from support.search import sized
from support.world import owners


@pytest.mark.parametrize("seed", sized([1], release=[1, 2]))
def test_nothing_is_collected_that_has_a_living_owner(seed: int) -> None:
    assert owners.run(seed).collected
