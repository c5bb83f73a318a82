"""The dashboard's Edit tab: edits an object's YAML, with a dry run and a three-way merge."""

import asyncio
from collections.abc import Sequence
from typing import Final

from wherry.api.kinds import SECRET
from wherry.dashboard.actions import plans, writes
from wherry.dashboard.actions.merge import as_text, editable
from wherry.dashboard.actions.review import Review
from wherry.dashboard.actions.writes import Outcome
from wherry.dashboard.controls import yaml_editor
from wherry.dashboard.drafts import Draft
from wherry.dashboard.extension import Subject, Tab
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, button, card, command, state, text, toast


async def _open(session: Session, subject: Subject) -> None:
    if subject.kind == SECRET:
        clicked = asyncio.Event()
        with box() as gate, card(), state("visibility_off", "The editor shows the Secret's values"):
            button("Show values", clicked.set, look="primary")
        await clicked.wait()
        gate.delete()
    await _edit(session, subject)


async def _edit(session: Session, subject: Subject) -> None:
    kind, drafts = subject.kind, session.cluster.drafts
    current = await session.get(kind, subject.name, subject.namespace)
    uid = current["metadata"]["uid"]
    earlier = drafts.get(uid)
    read = earlier.read if earlier else current
    original = as_text(editable(writes.as_edited(kind, read)))
    overwrite: set[str] = set()

    async def write(dry_run: bool) -> list[Outcome]:  # noqa: FBT001
        return [
            await writes.edit(session.api, kind, read, editor.value, overwrite, dry_run=dry_run)
        ]

    def written(outcomes: Sequence[Outcome]) -> None:
        (outcome,) = outcomes
        drafts.discard(uid)
        message = " ".join([f"{outcome.title} is {outcome.result}.", *outcome.notes])
        toast(message, "waiting" if outcome.notes else "fine")
        session.go(session.url_of(kind, subject.name, subject.namespace))

    def changed() -> None:
        review.outdated()
        if editor.value == original:
            drafts.discard(uid)
        else:
            drafts.keep(uid, Draft(editor.value, read))

    def discard() -> None:
        drafts.discard(uid)
        session.go(session.place.url)

    def on_conflict(outcome: Outcome) -> None:
        def keep_mine() -> None:
            overwrite.update(outcome.notes)
            review.check()

        with box("w-row"):
            button("Keep my values", keep_mine)
            button("Discard my edit", discard)

    with box("w-workbench w-fill"):
        with box("w-card", "section"):
            if earlier:
                with box("w-toolbar"):
                    text("This is your edit that was not saved.", "w-grow w-muted")
                    button("Start anew", discard, look="quiet")
            editor = yaml_editor(earlier.text if earlier else original, changed)
        review = Review(session, "Save", write, written, on_conflict)
    editor.map_key("Mod-s", review.check)
    command(plans.command_line(session.cluster.flags, ("edit", *plans.target(kind, read))))


async def _may_edit(session: Session, subject: Subject) -> bool:
    return await session.may("update", subject.kind, subject.namespace, name=subject.name)


EDIT: Final = Tab("edit", "Edit", _open, lambda s: "uid" in s.obj["metadata"], allowed=_may_edit)
