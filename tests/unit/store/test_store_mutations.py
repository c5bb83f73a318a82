"""Every protection is needed: without it, something here fails. The table: tests/store.md."""

import inspect
import re
from collections.abc import Callable

import pytest

from support import ROOT
from support.store import scenarios, scenarios_disks, scenarios_rollback
from support.store.fuzz import fuzz
from support.store.mutations import MUTATIONS, SEEDS, Mutation

SCENARIOS = list(dict.fromkeys(one.scenario for one in MUTATIONS if one.scenario is not None))
PAGE = ROOT / "tests" / "store.md"


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda one: one.__name__)
def test_unmutated_store_passes_every_scenario(scenario: Callable[[], None]) -> None:
    scenario()


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.name)
def test_every_mutation_is_caught_by_a_scenario_or_the_simulator(mutation: Mutation) -> None:
    caught = mutation.caught()
    assert caught is not None, f"nobody noticed in {SEEDS} seeds: {mutation.name}"


@pytest.mark.parametrize(
    "mutation", [one for one in MUTATIONS if one.plan.liveness], ids=lambda one: one.name
)
def test_unmutated_store_passes_the_seed_that_finds_a_stall(mutation: Mutation) -> None:
    in_time = fuzz(mutation.plan).in_time
    assert min(in_time["write"], in_time["read"], in_time["event"]) > 5


def test_the_simulator_alone_catches_an_acknowledgement_before_fsync() -> None:
    (mutation,) = (one for one in MUTATIONS if one.name == "ack before fsync")
    caught = mutation.caught_by_chance(SEEDS)
    assert caught is not None
    assert "before that was on its disk" in caught[1]


def test_every_scenario_is_used_by_a_mutation() -> None:
    written = {
        one
        for module in (scenarios, scenarios_disks, scenarios_rollback)
        for name, one in inspect.getmembers(module, inspect.isfunction)
        if one.__module__ == module.__name__ and not name.startswith("_")
    }
    assert written == set(SCENARIOS)


def test_the_table_in_the_readme_is_complete() -> None:
    rows = re.findall(r"^\| ([^|]+?) \| (scenario|simulator)", PAGE.read_text(), re.MULTILINE)
    held = {one.name: "scenario" if one.scenario else "simulator" for one in MUTATIONS}
    assert sorted(rows) == sorted(held.items())
