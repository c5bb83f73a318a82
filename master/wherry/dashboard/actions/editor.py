"""The tab Edit: an object's YAML, a dry run with its diff, and a write that loses no other."""

from collections.abc import Sequence
from typing import Final

from wherry.dashboard.actions import plans, writes
from wherry.dashboard.actions.merge import as_text, editable
from wherry.dashboard.actions.review import Review
from wherry.dashboard.actions.writes import Outcome
from wherry.dashboard.controls import yaml_editor
from wherry.dashboard.extension import Subject, Tab
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, button, command, toast


async def _edit(session: Session, subject: Subject) -> None:
    kind = subject.kind
    read = await session.get(kind, subject.name, subject.namespace)
    overwrite: set[str] = set()

    async def write(dry_run: bool) -> list[Outcome]:  # noqa: FBT001
        text = editor.value
        return [await writes.edit(session.api, kind, read, text, overwrite, dry_run=dry_run)]

    def written(outcomes: Sequence[Outcome]) -> None:
        (outcome,) = outcomes
        message = " ".join([f"{outcome.title} is {outcome.result}.", *outcome.notes])
        toast(message, "waiting" if outcome.notes else "fine")
        session.go(session.url_of(kind, subject.name, subject.namespace))

    def on_conflict(outcome: Outcome) -> None:
        def keep_mine() -> None:
            overwrite.update(outcome.notes)
            review.check()

        with box("w-row"):
            button("Keep my values", keep_mine)
            button("Discard my edit", lambda: session.go(session.place.url))

    with box("w-workbench w-fill"):
        with box("w-card", "section"):
            editor = yaml_editor(as_text(editable(read)), lambda: review.outdated())
        review = Review(session, "Save", write, written, on_conflict)
    editor.map_key("Mod-s", review.check)
    command(plans.command_line(session.cluster.flags, ("edit", *plans.target(kind, read))))


async def _may_edit(session: Session, subject: Subject) -> bool:
    return await session.may("update", subject.kind, subject.namespace, name=subject.name)


EDIT: Final = Tab("edit", "Edit", _edit, lambda s: "uid" in s.obj["metadata"], allowed=_may_edit)
