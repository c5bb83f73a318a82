"""The table of kubectl commands: every command with all that it prints, for every build.

A file of `kubectl/` is a story: its commands are typed one after the other in a namespace of their
own, with the files of `manifests/` beside them. `kubectl_transcript` says how to read a story.
"""

from pathlib import Path

import pytest

from support.clients.kubectl_files import lay_out
from support.clients.kubectl_session import (
    BETWEEN,
    NEWEST,
    OLDEST,
    Session,
    every_build,
    label,
    with_builds,
)
from support.clusters.hollow import HollowCluster

HERE = Path(__file__).parent
STORIES = sorted((HERE / "kubectl").glob("*.txt"))
MANIFESTS = HERE / "manifests"
OLD_PROTOCOLS = ("apply", "explain", "streams")
"""Stories in which the oldest build differs most on the wire: OpenAPI v2, and SPDY for streams."""
LONG = (
    "change",
    "create",
    "delete",
    "errors",
    "get",
    "kinds",
    "lifecycle",
    "output",
    "patch",
    "pods",
    "rollout",
    "run",
    "secrets",
    "set",
)
"""Stories that only `scripts/test --weekly` plays: they have three quarters of all commands."""


@pytest.mark.parametrize(
    "story",
    [
        pytest.param(story, id=story.stem, marks=pytest.mark.release if story.stem in LONG else ())
        for story in STORIES
        if story.stem not in OLD_PROTOCOLS
    ],
)
@every_build
def test_kubectl_commands_print_what_the_transcripts_expect(
    kubectl: Session, hollow: HollowCluster, story: Path, tmp_path: Path
) -> None:
    play(kubectl, hollow, story, tmp_path)


@pytest.mark.parametrize("story", OLD_PROTOCOLS)
@with_builds(OLDEST, NEWEST, release=BETWEEN)
def test_kubectl_transcripts_also_pass_with_old_protocols(
    kubectl: Session, hollow: HollowCluster, story: str, tmp_path: Path
) -> None:
    play(kubectl, hollow, HERE / "kubectl" / f"{story}.txt", tmp_path)


def play(kubectl: Session, hollow: HollowCluster, story: Path, tmp_path: Path) -> None:
    lay_out(MANIFESTS, tmp_path, kubectl.namespace)
    _, nodes = hollow.ask("/api/v1/nodes")
    kubectl.play_exactly(
        story.read_text(),
        directory=tmp_path,
        node=nodes["items"][-1]["metadata"]["name"],
        server=hollow.server,
        build=label(kubectl.build),
        program=kubectl.program.name,
    )


def test_transcripts_hold_over_900_kubectl_commands() -> None:
    """About 130 commands were asked for; what is left out by mistake would not fail."""
    commands = [
        line for story in STORIES for line in story.read_text().splitlines() if line[:2] == "$ "
    ]
    assert len(commands) > 900
    assert len(STORIES) == 22
