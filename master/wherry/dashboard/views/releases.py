"""The page of Helm releases, from the Secrets in which helm records them. It shows no values."""

from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

import msgspec

from wherry.addons.helm.release import Record, Summary
from wherry.addons.helm.views import BlockedError, Stored
from wherry.api import Json
from wherry.api.kinds import SECRET
from wherry.dashboard.actions.plans import command_line
from wherry.dashboard.extension import Page
from wherry.dashboard.rows import Tone
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import (
    Ago,
    Cell,
    badge,
    box,
    card,
    command,
    heading,
    state,
    table,
)

_TONES: Final[dict[str, Tone]] = {"deployed": "fine", "failed": "broken", "uninstalled": "plain"}
_HEAD: Final = ("Name", "Namespace", "Revision", "Updated", "Status", "Chart", "App version")


async def _releases(session: Session) -> None:
    with heading("Helm releases"):
        pass
    place = box("w-part")
    where = ("-n", session.namespace) if session.namespace else ("-A",)
    flags = [flag.replace("--context", "--kube-context", 1) for flag in session.cluster.flags]
    command(command_line(flags, ("list", *where), program="helm"))
    labels = "owner=helm,status!=superseded"
    async with aclosing(session.follow(SECRET, session.namespace, labels=labels)) as lists:
        async for secrets in lists:
            with place.clear(), card(flush=True):
                if records := _newest(secrets):
                    table(_HEAD, (_row(session, record) for record in records))
                else:
                    state("sailing", "No releases")


def _newest(secrets: Iterable[Json]) -> list[Record]:
    """Return the last revision of each release."""
    records = [Record(SECRET, msgspec.convert(each, Stored)) for each in secrets]
    valid = (each for each in records if each.stored.metadata.labels.get("version", "").isdecimal())
    newest = {
        (each.stored.metadata.namespace, each.stored.metadata.labels.get("name", "")): each
        for each in sorted(valid, key=lambda record: record.revision.number)
    }
    return [newest[key] for key in sorted(newest)]


def _row(session: Session, record: Record) -> Sequence[Cell]:
    meta, revision = record.stored.metadata, record.revision
    summary = Summary("(cannot be read)", "")
    with suppress(BlockedError):
        summary = record.summary()
    return (
        meta.labels.get("name", ""),
        meta.namespace,
        str(revision.number),
        partial(Ago, revision.changed_s, session.now, live=True, suffix=" ago"),
        partial(badge, revision.status, _TONES.get(revision.status, "waiting")),
        summary.chart,
        summary.app_version,
    )


RELEASES: Final = Page(
    "/releases",
    "Helm releases",
    "sailing",
    _releases,
    "Workloads",
    allowed=lambda session: session.may("list", SECRET, session.namespace),
)
