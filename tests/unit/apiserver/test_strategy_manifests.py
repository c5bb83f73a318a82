"""The manifests from which the tests of refusals begin: they are taken, and their defaults are
final.
"""

import pytest

from support.objects.strategy_cases import defaulted_again
from support.objects.strategy_manifests import GOOD, created, refused


@pytest.mark.parametrize("address", GOOD)
def test_base_manifests_are_valid_and_defaulting_is_idempotent(address: str) -> None:
    assert refused(address) == []
    once = created(address)
    assert defaulted_again(address, once) == once
