"""`scripts/compare controllers`: what it covers, takes for a difference, and excuses."""

import pytest

from comparelib.controllers import known
from comparelib.controllers.snapshot import Aliases, differences, take_snapshot
from comparelib.controllers.stories import FAMILIES, NOT_COMPARED, generate_story
from support import ROOT
from wherry.controllers.catalogue import CONTROLLERS


def test_each_controller_has_stories_or_a_reason():
    covered = [name for family in FAMILIES.values() for name in family.controllers.split()]
    names = [row.name.removesuffix("-controller") for row in CONTROLLERS]
    assert sorted([*covered, *NOT_COMPARED]) == sorted(names)


def test_each_pattern_is_documented_and_the_first_to_match_its_example():
    pages = "".join((ROOT / p).read_text() for p in ("docs/differences.md", "tests/compare.md"))
    for each in known.PATTERNS:
        assert f"* {each.reason}" in pages
        assert known.pattern_of(each.example) is each


def test_pattern_that_misses_its_example_is_refused():
    with pytest.raises(ValueError, match="does not match its example"):
        known.parse_patterns('known = [{reason = "r", pattern = "a", example = "ab"}]')


def test_name_of_a_story_decides_its_steps():
    first, again, other = ([s.text for s in generate_story(f"job/0/{n}").steps] for n in (1, 1, 2))
    assert first == again != other


def snapshot(**phases):
    pods = [
        {
            "kind": "Pod",
            "metadata": {"name": f"app-{end}", "generateName": "app-"},
            "status": {"phase": phase},
        }
        for end, phase in phases.items()
    ]
    aliases = Aliases()
    for pod in pods:
        aliases.learn(pod)
    return take_snapshot(pods, aliases)


@pytest.mark.parametrize(
    ("ours", "lines"),
    [
        ({"xxxxx": "Failed", "zzzzz": "Running"}, []),
        ({"xxxxx": "Failed"}, ["Pod app-any count: 2 <> 1"]),
        (
            {"xxxxx": "Failed", "zzzzz": "Pending"},
            ['Pod app-any .status.phase: "Running" <> "Pending"'],
        ),
    ],
)
def test_pods_are_compared_without_their_generated_names(ours, lines):
    assert list(differences(snapshot(bbbbb="Running", ccccc="Failed"), snapshot(**ours))) == lines
    assert not any(map(known.pattern_of, lines))
