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
from wherry.dashboard.actions import action_requests, writes
from wherry.dashboard.actions.action_requests import DrainDecision
from wherry.dashboard.actions.confirmation_dialog import confirmation_dialog
from wherry.dashboard.actions.merge import yaml_diff_lines
from wherry.dashboard.extension import ObjectAction, ShownObject
from wherry.dashboard.form_inputs import checkbox, dropdown, labelled_input, text_input
from wherry.dashboard.view_session import ViewSession
from wherry.dashboard.widgets import box, diff_view, table, text, toast

_SCALED: Final = (DEPLOYMENT, STATEFUL_SET, REPLICA_SET, REPLICATION_CONTROLLER)
_ROLLED: Final = (DEPLOYMENT, STATEFUL_SET, DAEMON_SET)
_LOST: Final = {
    NAMESPACE: "Everything in the namespace is deleted with it.",
    CUSTOM_RESOURCE_DEFINITION: "Every object of this kind is deleted with it, in all namespaces.",
    PERSISTENT_VOLUME_CLAIM: "Its volume's data is deleted too, unless the volume is retained.",
    PERSISTENT_VOLUME: "Its data is deleted too, unless its reclaim policy is Retain.",
    NODE: "Its certificates are revoked, and its pods deleted without an eviction. Drain it first.",
}
_FLAGS: Final = {
    action_requests.FORCE: "Also evict pods without a controller; nothing replaces them",
    action_requests.EMPTY_DIR: "Also evict pods with an emptyDir; its data is lost",
}


def _kind_and_name(subject: ShownObject) -> str:
    return f"{subject.kind.kind} {subject.name}"


async def _scale_dialog(session: ViewSession, subject: ShownObject) -> None:
    obj = subject.obj
    before = str(obj["spec"].get("replicas", 1))
    with confirmation_dialog(session, f"Scale {_kind_and_name(subject)}", "Scale") as asking:

        def build_request() -> action_requests.ActionRequest:
            return action_requests.scale_request(subject.kind, obj, replicas.value or "")

        with labelled_input("Replicas", f"Now {before}. With 0, every pod is deleted."):
            replicas = text_input(
                "Replicas", before, lambda _: asking.preview_request(build_request)
            )
        replicas.props("autofocus inputmode=numeric").on("keydown.enter", asking.confirm, [])
        await asking.send_when_confirmed(build_request, f"{_kind_and_name(subject)} is scaled.")


async def _restart_dialog(session: ViewSession, subject: ShownObject) -> None:
    obj = subject.obj
    with confirmation_dialog(session, f"Restart {_kind_and_name(subject)}?", "Restart") as asking:
        text("Every pod is replaced by a new one, as in an update.", "w-muted")
        await asking.send_when_confirmed(
            lambda: action_requests.restart_request(subject.kind, obj, session.now),
            f"{_kind_and_name(subject)} is restarting.",
        )


async def _rollback_dialog(session: ViewSession, subject: ShownObject) -> None:
    obj = subject.obj
    holders = REPLICA_SET if subject.kind == DEPLOYMENT else CONTROLLER_REVISION
    labels = format_selector(obj["spec"]["selector"])
    known = action_requests.rollout_revisions(
        obj, await session.list(holders, subject.namespace, labels=labels)
    )
    earlier = {str(each.number): each for each in known[1:]}
    if not earlier:
        toast(f"{_kind_and_name(subject)} has no earlier revision.", "waiting")
        return
    with confirmation_dialog(
        session, f"Roll back {_kind_and_name(subject)}?", "Roll back"
    ) as asking:

        def build_request() -> action_requests.ActionRequest:
            return action_requests.rollback_request(subject.kind, obj, earlier[str(chosen.value)])

        def show_revision_diff(number: str) -> None:
            with changes.clear():
                diff_view(
                    yaml_diff_lines(
                        *map(action_requests.revision_template, (known[0], earlier[number]))
                    )
                )
            asking.preview_request(build_request)

        titles = {
            number: " · ".join(filter(None, (f"Revision {number}", each.images, each.cause)))
            for number, each in earlier.items()
        }
        with labelled_input(f"From revision {known[0].number} to"):
            chosen = dropdown("Revision", titles, "", show_revision_diff)
        changes = box("w-framed")
        show_revision_diff(str(chosen.value))
        await asking.send_when_confirmed(
            build_request, f"{_kind_and_name(subject)} is rolling back."
        )


async def _run_now_dialog(session: ViewSession, subject: ShownObject) -> None:
    plan = action_requests.run_now_request(subject.obj, session.now)
    with confirmation_dialog(session, f"Run {_kind_and_name(subject)} now?", "Run now") as asking:
        text("A Job starts at once, whatever the schedule and concurrencyPolicy say.", "w-muted")
        name = plan.body["metadata"]["name"]
        if await asking.send_when_confirmed(lambda: plan, f"Job {name} is created."):
            session.navigate(session.object_url(JOB, name, subject.namespace))


async def _cordon_dialog(session: ViewSession, subject: ShownObject, *, closed: bool) -> None:
    obj = subject.obj
    verb = "Cordon" if closed else "Uncordon"
    with confirmation_dialog(session, f"{verb} {_kind_and_name(subject)}?", verb) as asking:
        effect = "no new pods; running pods are not affected" if closed else "new pods again"
        text(f"The scheduler gives the node {effect}.", "w-muted")
        await asking.send_when_confirmed(
            lambda: action_requests.cordon_request(NODE, obj, closed=closed),
            f"{_kind_and_name(subject)} is {verb.lower()}ed.",
        )


async def _drain_dialog(session: ViewSession, subject: ShownObject) -> None:
    node = subject.obj
    pods = await writes.list_pods_to_drain(session.api, subject.name)
    flags: set[str] = set()
    needed = [flag for flag in _FLAGS if any(flag in each.needs for each in pods)]
    with confirmation_dialog(
        session, f"Drain {_kind_and_name(subject)}?", "Drain", danger=True
    ) as asking:

        def kubectl_arguments() -> tuple[str, ...]:
            return "drain", subject.name, "--ignore-daemonsets", *sorted(flags)

        def toggle_flag(flag: str, on: bool) -> None:  # noqa: FBT001
            (flags.add if on else flags.discard)(flag)
            asking.show_kubectl_command(kubectl_arguments(), enabled=flags >= set(needed))

        text("The node is cordoned, and its pods are evicted as their budgets allow.", "w-muted")
        tell = _draw_drain_table(pods)
        for flag in needed:
            checkbox(_FLAGS[flag], partial(toggle_flag, flag))
        toggle_flag("", on=False)

        async def drain_when_confirmed() -> None:
            while await asking.wait_for_confirmation():
                asking.show_kubectl_command(kubectl_arguments())
                try:
                    await writes.drain_node(session.api, NODE, node, sorted(flags), tell)
                except WherryError as error:
                    asking.show_error(error)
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


def _draw_drain_table(pods: list[DrainDecision]) -> Callable[[Json, str], None]:
    """Draw the drain dialog's table of pods; return a function that sets a pod's status text."""
    cells: dict[str, TextElement] = {}

    def status_cell(each: DrainDecision) -> None:
        fate = f"stays: {each.stays}" if each.stays else "will be evicted"
        fate += f", with {' and '.join(each.needs)}" if each.needs else ""
        cells[each.pod["metadata"]["uid"]] = text(fate, "w-muted")

    def set_pod_status(pod: Json, news: str) -> None:
        if shown := cells.get(pod["metadata"]["uid"]):
            shown.text = news
            shown.classes(replace="w-fine" if news == "evicted" else "w-waiting")

    if pods:
        with box("w-framed"):
            names = ["{namespace}/{name}".format_map(each.pod["metadata"]) for each in pods]
            table(
                ("Pod", "Drain"),
                zip(names, (partial(status_cell, each) for each in pods), strict=True),
            )
    return set_pod_status


async def _may_drain(session: ViewSession, subject: ShownObject) -> bool:
    return (
        await session.is_allowed("patch", NODE, name=subject.name)
        and await session.is_allowed("list", POD)
        and await session.is_allowed("create", POD, subresource="eviction")
    )


async def _delete_dialog(session: ViewSession, subject: ShownObject) -> None:
    obj = subject.obj
    kind = subject.kind
    with confirmation_dialog(
        session, f"Delete {_kind_and_name(subject)}?", "Delete", danger=True
    ) as asking:
        orphan: ui.checkbox | None = None

        def build_request() -> action_requests.ActionRequest:
            return action_requests.delete_request(
                kind, obj, orphan=orphan is not None and bool(orphan.value)
            )

        where = f"It is in the namespace {subject.namespace}. " if kind.namespaced else ""
        lost = _LOST.get(kind, "What it owns is deleted with it.")
        text(f"{where}{lost} This cannot be undone.", "w-muted")
        if kind in (*_SCALED, DAEMON_SET):
            orphan = checkbox("Keep its pods", lambda _: asking.preview_request(build_request))
        if await asking.send_when_confirmed(
            build_request, f"{_kind_and_name(subject)} is being deleted."
        ):
            session.navigate(session.object_url(kind))


def _is_cordoned(subject: ShownObject) -> bool:
    return bool(subject.obj.get("spec", {}).get("unschedulable"))


BUTTONS: Final = (
    ObjectAction(
        "Scale", "unfold_more", _scale_dialog, lambda s: s.kind in _SCALED, subresource="scale"
    ),
    ObjectAction("Restart", "restart_alt", _restart_dialog, lambda s: s.kind in _ROLLED),
    ObjectAction("Roll back", "undo", _rollback_dialog, lambda s: s.kind in _ROLLED),
    ObjectAction(
        "Run now",
        "play_arrow",
        _run_now_dialog,
        lambda s: s.kind == CRON_JOB,
        allowed=lambda session, subject: session.is_allowed("create", JOB, subject.namespace),
    ),
    ObjectAction(
        "Cordon",
        "block",
        partial(_cordon_dialog, closed=True),
        lambda s: s.kind == NODE and not _is_cordoned(s),
    ),
    ObjectAction(
        "Uncordon",
        "play_circle",
        partial(_cordon_dialog, closed=False),
        lambda s: s.kind == NODE and _is_cordoned(s),
    ),
    ObjectAction(
        "Drain", "logout", _drain_dialog, lambda s: s.kind == NODE, danger=True, allowed=_may_drain
    ),
    ObjectAction(
        "Delete",
        "delete",
        _delete_dialog,
        lambda s: "uid" in s.obj["metadata"],
        "delete",
        danger=True,
    ),
)
