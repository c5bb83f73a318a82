"""The buttons of an object: scale, restart, roll back, run now, cordon, drain, delete."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from nicegui import ui
from nicegui.elements.mixins.text_element import TextElement

from wherry.api import Json
from wherry.api.errors import WherryError
from wherry.api.kinds import (
    CONTROLLER_REVISION,
    CRON_JOB,
    CUSTOM_RESOURCE_DEFINITION,
    DAEMON_SET,
    DEPLOYMENT,
    JOB,
    NAMESPACE,
    NODE,
    PERSISTENT_VOLUME,
    PERSISTENT_VOLUME_CLAIM,
    POD,
    REPLICA_SET,
    REPLICATION_CONTROLLER,
    STATEFUL_SET,
)
from wherry.api.selectors import format_selector
from wherry.dashboard.actions import plans, writes
from wherry.dashboard.actions.merge import difference
from wherry.dashboard.actions.plans import Drained
from wherry.dashboard.actions.prompt import prompt
from wherry.dashboard.controls import choice, entry, labelled, tick
from wherry.dashboard.extension import Action, Subject
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, diff, table, text, toast

_SCALED: Final = (DEPLOYMENT, STATEFUL_SET, REPLICA_SET, REPLICATION_CONTROLLER)
_ROLLED: Final = (DEPLOYMENT, STATEFUL_SET, DAEMON_SET)
_LOST: Final = {
    NAMESPACE: "Everything in the namespace is deleted with it.",
    CUSTOM_RESOURCE_DEFINITION: "Every object of this kind is deleted with it, in all namespaces.",
    PERSISTENT_VOLUME_CLAIM: "Its volume's data is deleted too, unless the volume is retained.",
    PERSISTENT_VOLUME: "Its data is deleted too, unless its reclaim policy is Retain.",
    NODE: "Its pods are deleted without an eviction. Drain the node first.",
}
_FLAGS: Final = {
    plans.FORCE: "Also evict pods without a controller; nothing replaces them",
    plans.EMPTY_DIR: "Also evict pods with an emptyDir; its data is lost",
}


def _named(subject: Subject) -> str:
    return f"{subject.kind.kind} {subject.name}"


async def _scale(session: Session, subject: Subject) -> None:
    obj = subject.obj
    before = str(obj["spec"].get("replicas", 1))
    with prompt(session, f"Scale {_named(subject)}", "Scale") as asking:

        def plan() -> plans.Plan:
            return plans.scale(subject.kind, obj, replicas.value or "")

        with labelled("Replicas", f"Now {before}. With 0, every pod is deleted."):
            replicas = entry("Replicas", before, lambda _: asking.preview(plan))
        replicas.props("autofocus inputmode=numeric").on("keydown.enter", asking.confirm, [])
        await asking.perform(plan, f"{_named(subject)} is scaled.")


async def _restart(session: Session, subject: Subject) -> None:
    obj = subject.obj
    with prompt(session, f"Restart {_named(subject)}?", "Restart") as asking:
        text("Every pod is replaced by a new one, as in an update.", "w-muted")
        await asking.perform(
            lambda: plans.restart(subject.kind, obj, session.now),
            f"{_named(subject)} is restarting.",
        )


async def _roll_back(session: Session, subject: Subject) -> None:
    obj = subject.obj
    holders = REPLICA_SET if subject.kind == DEPLOYMENT else CONTROLLER_REVISION
    labels = format_selector(obj["spec"]["selector"])
    known = plans.revisions(obj, await session.list(holders, subject.namespace, labels=labels))
    earlier = {str(each.number): each for each in known[1:]}
    if not earlier:
        toast(f"{_named(subject)} has no earlier revision.", "waiting")
        return
    with prompt(session, f"Roll back {_named(subject)}?", "Roll back") as asking:

        def plan() -> plans.Plan:
            return plans.roll_back(subject.kind, obj, earlier[str(chosen.value)])

        def show(number: str) -> None:
            with changes.clear():
                diff(difference(*map(plans.template_of, (known[0], earlier[number]))))
            asking.preview(plan)

        titles = {
            number: " · ".join(filter(None, (f"Revision {number}", each.images, each.cause)))
            for number, each in earlier.items()
        }
        with labelled(f"From revision {known[0].number} to"):
            chosen = choice("Revision", titles, "", show)
        changes = box("w-framed")
        show(str(chosen.value))
        await asking.perform(plan, f"{_named(subject)} is rolling back.")


async def _run_now(session: Session, subject: Subject) -> None:
    plan = plans.run_now(subject.obj, session.now)
    with prompt(session, f"Run {_named(subject)} now?", "Run now") as asking:
        text("A Job starts at once, whatever the schedule and concurrencyPolicy say.", "w-muted")
        name = plan.body["metadata"]["name"]
        if await asking.perform(lambda: plan, f"Job {name} is created."):
            session.go(session.url_of(JOB, name, subject.namespace))


async def _cordon(session: Session, subject: Subject, *, closed: bool) -> None:
    obj, verb = subject.obj, "Cordon" if closed else "Uncordon"
    with prompt(session, f"{verb} {_named(subject)}?", verb) as asking:
        effect = "no new pods; running pods are not affected" if closed else "new pods again"
        text(f"The scheduler gives the node {effect}.", "w-muted")
        await asking.perform(
            lambda: plans.cordon(NODE, obj, closed=closed),
            f"{_named(subject)} is {verb.lower()}ed.",
        )


async def _drain(session: Session, subject: Subject) -> None:
    node, pods = subject.obj, await writes.pods_on(session.api, subject.name)
    flags: set[str] = set()
    needed = [flag for flag in _FLAGS if any(flag in each.needs for each in pods)]
    with prompt(session, f"Drain {_named(subject)}?", "Drain", danger=True) as asking:

        def arguments() -> tuple[str, ...]:
            return "drain", subject.name, "--ignore-daemonsets", *sorted(flags)

        def offer(flag: str, on: bool) -> None:  # noqa: FBT001
            (flags.add if on else flags.discard)(flag)
            asking.offer(arguments(), enabled=flags >= set(needed))

        text("The node is cordoned, and its pods are evicted as their budgets allow.", "w-muted")
        tell = _drain_table(pods)
        for flag in needed:
            tick(_FLAGS[flag], partial(offer, flag))
        offer("", on=False)

        async def drain_when_confirmed() -> None:
            while await asking.confirmed():
                asking.offer(arguments())
                try:
                    await writes.drain(session.api, NODE, node, sorted(flags), tell)
                except WherryError as error:
                    asking.refuse(error)
                except asyncio.CancelledError:
                    toast(f"The drain is stopped. Node {subject.name} stays cordoned.", "waiting")
                    raise
                else:
                    toast(f"Node {subject.name} is drained.")
                    asking.closed.set()

        draining = session.spawn(drain_when_confirmed())
        await asking.closed.wait()
        draining.cancel()  # as Ctrl-C ends kubectl's drain
        await asyncio.wait([draining])


def _drain_table(pods: list[Drained]) -> Callable[[Json, str], None]:
    """Draw the drain dialog's table of pods; return a function that sets a pod's status text."""
    cells: dict[str, TextElement] = {}

    def cell(each: Drained) -> None:
        fate = f"stays: {each.stays}" if each.stays else "will be evicted"
        fate += f", with {' and '.join(each.needs)}" if each.needs else ""
        cells[each.pod["metadata"]["uid"]] = text(fate, "w-muted")

    def tell(pod: Json, news: str) -> None:
        if shown := cells.get(pod["metadata"]["uid"]):
            shown.text = news
            shown.classes(replace="w-fine" if news == "evicted" else "w-waiting")

    if pods:
        with box("w-framed"):
            names = ["{namespace}/{name}".format_map(each.pod["metadata"]) for each in pods]
            table(("Pod", "Drain"), zip(names, (partial(cell, each) for each in pods), strict=True))
    return tell


async def _may_drain(session: Session, subject: Subject) -> bool:
    return (
        await session.may("patch", NODE, name=subject.name)
        and await session.may("list", POD)
        and await session.may("create", POD, subresource="eviction")
    )


async def _delete(session: Session, subject: Subject) -> None:
    obj, kind = subject.obj, subject.kind
    with prompt(session, f"Delete {_named(subject)}?", "Delete", danger=True) as asking:
        orphan: ui.checkbox | None = None

        def plan() -> plans.Plan:
            return plans.delete(kind, obj, orphan=orphan is not None and bool(orphan.value))

        where = f"It is in the namespace {subject.namespace}. " if kind.namespaced else ""
        lost = _LOST.get(kind, "What it owns is deleted with it.")
        text(f"{where}{lost} This cannot be undone.", "w-muted")
        if kind in (*_SCALED, DAEMON_SET):
            orphan = tick("Keep its pods", lambda _: asking.preview(plan))
        if await asking.perform(plan, f"{_named(subject)} is being deleted."):
            session.go(session.url_of(kind))


def _is_cordoned(subject: Subject) -> bool:
    return bool(subject.obj.get("spec", {}).get("unschedulable"))


BUTTONS: Final = (
    Action("Scale", "unfold_more", _scale, lambda s: s.kind in _SCALED, subresource="scale"),
    Action("Restart", "restart_alt", _restart, lambda s: s.kind in _ROLLED),
    Action("Roll back", "undo", _roll_back, lambda s: s.kind in _ROLLED),
    Action(
        "Run now",
        "play_arrow",
        _run_now,
        lambda s: s.kind == CRON_JOB,
        allowed=lambda session, subject: session.may("create", JOB, subject.namespace),
    ),
    Action(
        "Cordon",
        "block",
        partial(_cordon, closed=True),
        lambda s: s.kind == NODE and not _is_cordoned(s),
    ),
    Action(
        "Uncordon",
        "play_circle",
        partial(_cordon, closed=False),
        lambda s: s.kind == NODE and _is_cordoned(s),
    ),
    Action("Drain", "logout", _drain, lambda s: s.kind == NODE, danger=True, allowed=_may_drain),
    Action(
        "Delete", "delete", _delete, lambda s: "uid" in s.obj["metadata"], "delete", danger=True
    ),
)
