"""Why a pod is pending, not ready, ended or does not go away. Pure."""

from dataclasses import replace
from typing import Final

from wherry.api.errors import ForbiddenError
from wherry.api.kinds import NODE, POD, STATEFUL_SET
from wherry.api.objects import Node
from wherry.api.times import parse_time
from wherry.control.explanation import BROKEN, FINE, WAITING, Ref
from wherry.explain.answer import Answer, event_table
from wherry.explain.claim import broken_claims
from wherry.explain.container import Trouble, restart_loop, trouble
from wherry.explain.deletion import held_by
from wherry.explain.placement import explain_waiting, placed_now
from wherry.explain.reader import CachedReader
from wherry.explain.views import Event, Pod

_STARTING_S: Final = 60.0
"""So long a readiness probe may fail without a fault."""


def explain_pod(pod: Pod, reader: CachedReader) -> Answer:
    """Explain a pod's state."""
    return reader.once(("pod", pod.metadata.key), lambda: _explain(pod, reader))


def _explain(pod: Pod, reader: CachedReader) -> Answer:
    events = tuple(reader.events(pod.metadata))
    if pod.metadata.deleting:
        answer = _deleting(pod, reader)
    elif pod.finished:
        answer = _finished(pod, events)
    elif not pod.spec.node_name:
        answer = explain_waiting(pod, reader)
    else:
        answer = _on_node(pod, events, reader)
    begun = pod.finished or pod.metadata.deleting or pod.status.phase == "Running"
    if not begun and (claims := broken_claims(pod, reader)):
        answer = replace(answer, helps="", because=(*answer.because, *claims))
    details = answer.details
    if pod.spec.node_name and reader.thorough:
        details = (*details, *placed_now(pod, reader))
    return replace(answer, details=(*details, *event_table(events)))


def silent_node(name: str, reader: CachedReader) -> str:
    """Return since when a node does not answer, or that it is gone; "" if it is well or unknown."""
    try:
        node = reader.once(("node", name), lambda: reader.one(NODE, Node, name))
    except ForbiddenError:
        return ""
    if node is None:
        return "no longer exists"
    ready = next((c for c in node.status.conditions if c.type == "Ready"), None)
    if ready is None or ready.status == "True":
        return ""
    if ready.status == "Unknown":
        return f"has not answered since {ready.last_transition_time}"
    return f"is not ready: {ready.message or ready.reason}"


def _deleting(pod: Pod, reader: CachedReader) -> Answer:
    meta, node = pod.metadata, pod.spec.node_name
    about = Ref.of(POD, meta)
    silent = silent_node(node, reader) if node else ""
    ended = pod.finished or all(s.state.terminated for s in pod.status.container_statuses)
    if silent and not pod.finished:
        return Answer(
            about,
            BROKEN,
            "NodeNotReady",
            f"is being deleted, but its node {node} {silent}: nobody can say that it has ended",
            f"start the machine again. If it is off for good: kubectl delete node {node}",
            "the pod goes when the node answers or is deleted; a StatefulSet replaces it only then",
            culprit=Ref(NODE, node),
        )
    if meta.finalizers and ended:
        return held_by(POD, meta, reader)
    end = parse_time(meta.deletion_timestamp or "1970-01-01T00:00:00Z")
    grace_s = meta.deletion_grace_period_seconds or 0
    if end > reader.now:
        left = f"its containers have {end - reader.now:.0f} s left of {grace_s} s to end"
        return Answer(
            about,
            WAITING,
            "Terminating",
            f"is being deleted: {left}",
            "",
            f"the agent on node {node} kills them",
        )
    return Answer(
        about,
        BROKEN,
        "TerminationOverdue",
        f"is being deleted, and should have ended at {meta.deletion_timestamp}",
        f"look at the log of the agent on node {node}",
        f"the agent on node {node} reports that the containers have ended",
    )


def _finished(pod: Pod, events: tuple[Event, ...]) -> Answer:
    about, status = Ref.of(POD, pod.metadata), pod.status
    if status.phase == "Succeeded":
        return Answer(
            about, FINE, "Completed", "has run to its end, and all containers have succeeded"
        )
    if status.reason or status.message:
        why = ": ".join(filter(None, (status.reason, status.message)))
        return Answer(
            about,
            BROKEN,
            "Evicted" if status.reason == "Evicted" else "PodFailed",
            f"has failed: {why}",
        )
    found = _first_trouble(pod, events) or Trouble("PodFailed", "")
    return Answer(about, BROKEN, found.reason, f"has failed: {found.cause}", found.helps)


def _on_node(pod: Pod, events: tuple[Event, ...], reader: CachedReader) -> Answer:
    about, node = Ref.of(POD, pod.metadata), pod.spec.node_name
    silent = silent_node(node, reader)
    if silent:
        owner = pod.metadata.controller
        stays = owner is not None and owner.kind == STATEFUL_SET.kind
        then = "its controller then makes another one"
        if stays:
            then = "a StatefulSet makes another one only when the node answers or is deleted"
        return Answer(
            about,
            BROKEN,
            "NodeNotReady",
            f"is on node {node}, which {silent}",
            f"start the node again{f', or kubectl delete node {node} if it is off for good' * stays}",
            "the node lifecycle controller deletes the pod when its toleration of the node's taint "
            f"ends, after 5 minutes by default; {then}",
            culprit=Ref(NODE, node),
        )
    if pod.ready and (loop := restart_loop(pod, reader.now, events)):
        return Answer(
            about, BROKEN, loop.reason, f"is ready on node {node}, but {loop.cause}", loop.helps
        )
    if pod.ready:
        return Answer(about, FINE, "Ready", f"runs on node {node} and is ready")
    found = _first_trouble(pod, events)
    if found is not None:
        young = (
            pod.status.start_time and reader.now - parse_time(pod.status.start_time) < _STARTING_S
        )
        if (
            young
            and found.reason == "ProbeFailed"
            and not any(s.restart_count for s in pod.status.container_statuses)
        ):
            found = replace(found, state=WAITING)
        return Answer(
            about,
            found.state,
            found.reason,
            f"is on node {node}: {found.cause}",
            found.helps,
            found.next,
        )
    return Answer(
        about, WAITING, "Starting", f"is on node {node} and not ready yet{_conditions(pod)}"
    )


def _first_trouble(pod: Pod, events: tuple[Event, ...]) -> Trouble | None:
    """Return the pod's first problem: init containers run one by one, before the others."""
    status = pod.status
    for each in status.init_container_statuses:
        found = trouble(pod, each, events, init=True)
        if found is not None:
            return found
        if each.state.running is not None and not each.ready:
            name = f"init container {each.name}"
            return Trouble(
                "Initializing", f"{name} still runs; the containers start after it", state=WAITING
            )
    troubles = [t for each in status.container_statuses if (t := trouble(pod, each, events))]
    helpful = [t for t in troubles if t.helps]
    if not status.container_statuses:
        node = pod.spec.node_name
        return Trouble(
            "Starting",
            "its agent has not begun with it yet",
            "",
            f"the agent on node {node} starts it",
            WAITING,
        )
    return next(iter([*helpful, *troubles]), None)


def _conditions(pod: Pod) -> str:
    """Name the readiness gates and conditions that are not True."""
    false = [c for c in pod.status.conditions if c.status != "True" and c.type != "Ready"]
    said = "; ".join(f"{c.type} is {c.status} {c.message}".strip() for c in false)
    return f": {said}" if said else ""
