"""What may be wrong with a workload whose pods are ready. Pure but for its reader.

Its pods may report errors, be older than their settings, or be replaced again and again. None of
that proves a fault, so each is a hint.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError
from wherry.api.history import Change
from wherry.api.objects import Meta, ObjectMeta
from wherry.api.times import format_time, parse_time
from wherry.control.explanation import HINT, Ref
from wherry.explain.answer import Answer, Evidence
from wherry.explain.observe import output
from wherry.explain.observe.calls import NETWORK_ERROR, blocked_call
from wherry.explain.observe.clues import find_clue, odd_variable
from wherry.explain.observe.last_change import is_consumed, is_edit
from wherry.explain.observe.recorded import changes_of, describe, timeline, who
from wherry.explain.owners import meta_of
from wherry.explain.pods.container import unwrapped
from wherry.explain.pods.manifest import Manifest
from wherry.explain.pods.probe import Probe
from wherry.explain.reader import CachedReader, Unknown
from wherry.explain.references import references
from wherry.explain.traffic import policy_check
from wherry.explain.views import Pod
from wherry.explain.workloads.workload import pods_of, replica_sets_of

KINDS: Final = (k.POD, k.DEPLOYMENT, k.STATEFUL_SET, k.DAEMON_SET, k.REPLICA_SET, k.JOB)
_CHURN_S: Final = 600.0
_OFTEN: Final = 3
_MAX_CONTAINERS: Final = 3
_RELOAD_S: Final = 86_400.0
"""For this long after a mounted file has changed, its program is suspected of not having read it
again."""


def _owners(ref: Ref, meta: ObjectMeta, reader: CachedReader) -> list[ObjectMeta]:
    if ref.kind == k.DEPLOYMENT:
        return [each.metadata for each in replica_sets_of(meta, reader)]
    return [meta]


def _pods(ref: Ref, reader: CachedReader) -> list[Pod]:
    """Return the unfinished, undeleted pods of the workload or pod `ref`, oldest first."""
    if ref.kind == k.POD:
        pods = list(filter(None, [reader.one(k.POD, Pod, ref.name, ref.namespace)]))
    else:
        meta = meta_of(ref, reader)
        above = _owners(ref, meta, reader) if meta else []
        pods = [pod for owner in above for pod in pods_of(owner, reader)]
    living = (pod for pod in pods if not pod.finished and not pod.metadata.deleting)
    return sorted(living, key=lambda pod: pod.metadata.creation_timestamp or "")


def check(kind: k.Kind, obj: Json, reader: CachedReader) -> Iterator[Answer]:
    """Yield hints on a ready pod or workload: warnings, logged errors, stale config, churn."""
    if not reader.has_evidence:
        return
    meta = obj["metadata"]
    ref = Ref(kind, meta["name"], meta["namespace"], meta.get("uid", ""))
    pods = _pods(ref, reader)
    for pod in [each for each in pods if each.ready][:1]:
        yield from _warned(pod, reader)
        yield from list(_reported(pod, reader)) or _suspicious(pod, reader)
        with suppress(ForbiddenError):
            yield from policy_check.of_pod(pod, reader)
        yield from _stale(ref, pod, reader)
    if kind not in (k.POD, k.JOB):
        yield from _replaced(ref, pods, reader)


def _warned(pod: Pod, reader: CachedReader) -> Iterator[Answer]:
    """Yield a hint if a ready pod keeps getting Warning Events, as for a probe that cannot run."""
    ready = (c.last_transition_time or "" for c in pod.status.conditions if c.type == "Ready")
    since = max(next(ready, ""), format_time(reader.now - _CHURN_S))
    warnings = [e for e in reader.events(pod.metadata) if e.type == "Warning" and e.date > since]
    # A missing pull secret is told by `missing.py`.
    warnings = [each for each in warnings if each.reason != "FailedToRetrieveImagePullSecret"]
    if sum(each.count or 1 for each in warnings) < _OFTEN:
        return
    last, helps = warnings[-1], ""
    if last.reason == "Unhealthy":
        container = last.involved_object.field_path.partition("{")[2].rstrip("}")
        manifest = Manifest.of(pod.metadata, container or pod.spec.containers[0].name, reader)
        helps = Probe.of(last.message, manifest).remedy(last.message)
    cause = f"is ready, but its agent keeps warning: {unwrapped(last.message)}"
    yield Answer(Ref.of(k.POD, pod.metadata), HINT, "RepeatedWarning", cause, helps)


def _errors(pod: Pod, reader: CachedReader) -> Iterator[tuple[str, list[str] | Unknown]]:
    for container in pod.spec.containers[:_MAX_CONTAINERS]:
        lines = output.lines_of(pod, container.name, reader, recent=True)
        yield container.name, lines if isinstance(lines, Unknown) else output.errors(lines)


def _reported(pod: Pod, reader: CachedReader) -> Iterator[Answer]:
    """Yield a hint for an error in a ready pod's log that its spec or the network explains."""
    for name, errors in _errors(pod, reader):
        if isinstance(errors, Unknown) or not errors:
            continue
        manifest = Manifest.of(pod.metadata, name, reader)
        clue = find_clue(errors, manifest, pod.metadata.namespace, reader)
        if clue is None and any(map(NETWORK_ERROR.search, errors)):
            clue = blocked_call(pod, manifest, errors, reader)
        if clue is not None:
            cause = f"is ready, but container {name} reports an error: {clue.text}"
            about = Ref.of(k.POD, pod.metadata)
            yield Answer(
                about,
                HINT,
                "ErrorInOutput",
                cause,
                clue.helps,
                container=name,
                output=tuple(errors),
            )
            return


def _suspicious(pod: Pod, reader: CachedReader) -> Iterator[Answer]:
    """Yield a hint for a container's bad variable or unreachable host, from its spec alone."""
    if not reader.may_ask("recent output"):  # following connections costs as much
        return
    for container in pod.spec.containers[:_MAX_CONTAINERS]:
        manifest = Manifest.of(pod.metadata, container.name, reader)
        clue = odd_variable(manifest, pod.metadata.namespace, reader)
        if clue := clue or blocked_call(pod, manifest, (), reader):
            cause = (
                f"is ready, but a setting of container {container.name} looks wrong: {clue.text}"
            )
            yield Answer(Ref.of(k.POD, pod.metadata), HINT, "SuspiciousSetting", cause, clue.helps)
            return


def glance(answer: Answer, reader: CachedReader) -> Answer:
    """Add recently logged errors to the answer for a healthy pod or workload.

    If no container has a readinessProbe, also note that being Ready says little.
    """
    if answer.about.kind not in KINDS or answer.reason not in ("Ready", "Running"):
        return answer
    for pod in [each for each in _pods(answer.about, reader) if each.ready][:1]:
        for name, errors in _errors(pod, reader):
            if isinstance(errors, list) and errors:
                answer = replace(answer, container=name, output=tuple(errors))
        containers = Manifest.of(pod.metadata, "", reader).spec.get("containers", ())
        if answer.reason == "Ready" and not any("readinessProbe" in each for each in containers):
            answer = replace(
                answer, unchecked=("whether its program works (it has no readinessProbe)",)
            )
    return answer


def _stale(ref: Ref, pod: Pod, reader: CachedReader) -> Iterator[Answer]:
    """Yield a hint for each ConfigMap or Secret that changed after the pod's containers started."""
    running = (each.state.running for each in pod.status.container_statuses)
    began = min((parse_time(r.started_at) for r in running if r and r.started_at), default=None)
    whole = reader.json(k.POD, pod.metadata.name, pod.metadata.namespace)
    if began is None or whole is None:
        return
    for used, how in _read_once(whole).items():
        source = reader.permitted(used.kind, Meta, used.name, used.namespace) and reader.json(
            used.kind, used.name, used.namespace
        )
        if not source or _written(source["metadata"]) <= began:
            continue
        since = began + 1 if how else max(began + 1, reader.now - _RELOAD_S)
        changes = changes_of(used, since, reader)
        edits = [c for c in (changes if isinstance(changes, list) else ()) if _is_new_data(c)]
        if edits and (how or not who(edits[-1]).startswith("system:")):
            effect = (
                how
                or "the files are new, and a program that reads them only at its start has the old ones"
            )
            helps = f"kubectl rollout restart -n {ref.namespace} {ref}"
            yield Answer(
                Ref.of(k.POD, pod.metadata),
                HINT,
                "StaleConfig",
                f"began before {used} was changed: {effect}",
                "create the pod again" if ref.kind in (k.POD, k.JOB, k.REPLICA_SET) else helps,
                evidence=(Evidence("change", describe(used, edits[-1], reader), used),),
            )


def _is_new_data(change: Change) -> bool:
    return (change.type == "ADDED" and not change.found) or is_edit(change, ("data", "binaryData"))


def _written(meta: Json) -> float:
    dates = [meta.get("creationTimestamp"), *(e.get("time") for e in meta.get("managedFields", ()))]
    return max((parse_time(each) for each in dates if each), default=0.0)


def _read_once(pod: Json) -> dict[Ref, str]:
    """Map each ConfigMap and Secret of `pod` to why an update does not reach the container.

    The reason is "" for an ordinary volume, whose files are updated.
    """
    spec, found = pod["spec"], dict[Ref, str]()
    mounts = [m for c in spec["containers"] for m in c.get("volumeMounts", ()) if "subPath" in m]
    single = tuple(
        f"spec.volumes[{index}]."
        for index, volume in enumerate(spec.get("volumes", ()))
        if any(mount["name"] == volume["name"] for mount in mounts)
    )
    for each in (r for r in references(k.POD, pod) if is_consumed(r.kind, r.name)):
        used = Ref(each.kind, each.name, each.namespace)
        if each.field.startswith("spec.containers"):
            found[used] = "variables keep their old values"
        elif each.field.startswith(single):
            found[used] = "a file that is mounted with subPath stays as it was"
        elif each.field.startswith("spec.volumes"):
            found.setdefault(used, "")
    return found


def _replaced(ref: Ref, pods: Sequence[Pod], reader: CachedReader) -> Iterator[Answer]:
    """Yield a hint if a workload's pods are replaced often, which no restart count shows."""
    since = reader.once("churn since", lambda: reader.now - _CHURN_S)
    meta = meta_of(ref, reader)
    young = (parse_time(pod.metadata.creation_timestamp or "") > since for pod in pods[-1:])
    if meta is None or not any(young):
        return
    changes = reader.once(
        ("churn", ref.namespace), lambda: timeline(ref.namespace, since, reader.now, reader)
    )
    if isinstance(changes, Unknown):
        return
    uids = {each.uid for each in _owners(ref, meta, reader)}
    deleted = {
        c.uid: c
        for c in reversed(changes)
        if c.owner in uids and c.kind == "Pod" and _is_deletion(c)
    }
    edits = [
        c for c in changes if c.uid == meta.uid and is_edit(c, ("spec.template", "spec.replicas"))
    ]
    templates = [c for c in edits if is_edit(c, ("spec.template",))]
    if len(deleted) < _OFTEN:
        return
    if len(templates) >= _OFTEN or (len(edits) > _OFTEN and len(set(map(who, edits))) > 1):
        field = Counter(each for c in edits for each in c.fields).most_common(1)[0][0]
        why = f"{field} was changed {len(edits)} times, by {_users(edits)}"
        helps = "let only one writer set that field, and only when it differs"
    elif not edits and len(deleted) >= 2 * len(pods):
        why, helps = (
            f"they were deleted by {_users(list(deleted.values()))}",
            "stop what deletes or evicts them",
        )
        helps += f"; wherry history -n {ref.namespace} shows each change"
    else:
        return
    cause = f"has replaced {len(deleted)} pods in {_CHURN_S / 60:g} minutes: {why}"
    yield Answer(ref, HINT, "ReplacedOften", cause, helps)


def _is_deletion(change: Change) -> bool:
    """Tell whether a change is a deletion: a user's `deletionTimestamp`, or the final removal."""
    return change.type == "DELETED" or "metadata.deletionTimestamp" in change.fields


def _users(changes: Sequence[Change]) -> str:
    names = (who(c) + (f" ({c.manager})" if c.manager else "") for c in changes)
    return " and ".join(name for name, _ in Counter(names).most_common(2))
