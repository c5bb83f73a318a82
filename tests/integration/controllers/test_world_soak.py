"""A few seeds of `scripts/soak world`, and proof that its verdict notices a deletion and a loss."""

import pytest

from support.soak import world as world_soak
from support.world.rollout import BrokenPromiseError
from support.world.verdict import Ledger, Verdict
from wherry.controllers.garbage import namespace

FAULTS = 50


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.release)])
def test_no_acknowledged_write_is_lost_under_random_faults(seed: int) -> None:
    story = world_soak.run(seed, FAULTS)
    assert story.faults.total() == FAULTS
    assert story.collected
    assert story.ledger.acknowledged


def test_soak_detects_a_namespace_controller_that_trusts_its_cache(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A mutation, as those of `store_mutations`: the live read is switched off."""

    async def trusting(*_: object) -> bool:
        return True

    monkeypatch.setattr(namespace, "cached_matches_live", trusting)
    with pytest.raises(BrokenPromiseError, match="its namespace lives") as caught:  # noqa: PT012
        for seed in range(1, 20):
            world_soak.run(seed, FAULTS)
    assert caught.value.__notes__[0].startswith("replay: scripts/soak world --start ")


def test_soak_reports_an_acknowledged_write_missing_from_history() -> None:
    meta = {"name": "a", "uid": "1", "resourceVersion": "7"}
    ledger = Ledger(acknowledged=[{"kind": "Secret", "metadata": meta}])
    with pytest.raises(BrokenPromiseError, match="Secret a at revision 7 is lost"):
        Verdict(ledger).check_writes()
