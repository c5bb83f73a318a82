"""Explains a pod's placement, or why it is unschedulable, by rerunning scheduler plugins. Pure."""

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from wherry.api import Json
from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import (
    DAEMON_SET,
    DEPLOYMENT,
    JOB,
    LEASE,
    NAMESPACE,
    NODE,
    POD,
    REPLICA_SET,
    SERVICE,
)
from wherry.api.objects import Meta, Node, Service
from wherry.api.objects.storage import SELECTED_NODE
from wherry.api.times import parse_time
from wherry.api.volumes.kept import RESTORING
from wherry.control.explanation import BROKEN, FINE, WAITING, Fix, Ref, Write
from wherry.explain import fix, missing_leader
from wherry.explain.answer import Answer, DetailTable, finding, ranked
from wherry.explain.cluster.node import explain_node
from wherry.explain.fix import Remedy
from wherry.explain.owners import owner_chain, top_owner
from wherry.explain.pods.scheduler_profile import ResponsibleScheduler, find_responsible_scheduler
from wherry.explain.reader import CachedReader, format_refusal
from wherry.explain.views import Pod
from wherry.explain.workloads.rollout_remedies import max_unavailable_remedy
from wherry.scheduler import views
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.devices.allocator import NO_DEVICES
from wherry.scheduler.explain.minimal_change_search import (
    Proposal,
    has_room_for_replicas,
    propose_changes,
)
from wherry.scheduler.explain.rejection_details import ELSEWHERE, Obstacle, find_obstacles
from wherry.scheduler.explain.verdicts import NodeVerdict, node_verdicts
from wherry.scheduler.plugins import volume_binding, volume_restrictions
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.queue import LONGEST_PARKED_S, MAX_BACKOFF_S

_NODE_STATES: Final = re.compile(
    r"node\.kubernetes\.io/(unreachable|not-ready|\w+-pressure|network-unavailable)"
)
_PATIENCE_S: Final = 60.0
"""How long a pod may wait for a node before that is a fault, if the cause cannot be looked up."""
_QUEUE_S: Final = 3600.0
"""How long a pod may wait for the pods of Jobs to end before that is a fault."""
_MAX_TWINS: Final = 20
MAX_REASONS: Final = 3
"""The most reasons for an unschedulable pod that are shown without `-v`."""


def explain_unscheduled_pod(pod: Pod, reader: CachedReader) -> Answer:
    """Explain why a pending pod has not been scheduled to a node."""
    about = Ref.of(POD, pod.metadata)
    spec = pod.spec
    if spec.scheduling_gates:
        return finding(
            about, "SchedulingGated", gates=[each.name for each in spec.scheduling_gates]
        )
    who = find_responsible_scheduler(spec.scheduler_name, reader)
    if who is None and (said := _unscheduled_message(pod)):
        return finding(about, "Unschedulable.foreign", scheduler=spec.scheduler_name, message=said)
    if who is None:
        usual = DEFAULT_PROFILE.name
        found = fix.pod_template_fix(about, lambda _: {"schedulerName": usual}, reader)
        return finding(
            about, "SchedulerNotFound", fix=found, scheduler=spec.scheduler_name, usual=usual
        )
    try:
        info, cache = _read_scheduler_state(pod, reader)
    except ForbiddenError as error:
        return _answer_from_scheduler(pod, error, reader)
    return _explain_by_filtering(pod, info, cache, who, reader)


def _read_scheduler_state(pod: Pod, reader: CachedReader) -> tuple[PodInfo, SchedulerCache]:
    """Return the pod's `PodInfo`, and a scheduler cache of the cluster without that pod."""
    spec = replace(pod.spec, node_name="")
    status = views.PodStatus(resource_claim_statuses=pod.status.resource_claim_statuses)
    info = PodInfo.from_pod(views.Pod(metadata=pod.metadata, spec=spec, status=status))
    # Pods that wait share one cache: with 10,000 pods it takes most of a second to fill.
    without = pod.metadata.uid if pod.spec.node_name or pod.status.nominated_node_name else ""
    priority = pod.spec.priority or 0
    cache = reader.memoize(
        ("scheduler", without, priority), lambda: _build_scheduler_cache(without, priority, reader)
    )
    if info.has_claims:
        reader.memoize(
            ("claimable", without, priority), lambda: _cache_claimable_objects(cache, reader)
        )
    for service in reader.list_objects(SERVICE, Service, pod.metadata.namespace):
        cache.set_service(service)
    return info, cache


def _build_scheduler_cache(without: str, priority: int, reader: CachedReader) -> SchedulerCache:
    cache = SchedulerCache()
    for node in reader.list_objects(NODE, views.Node):
        cache.set_node(node)
    for each in reader.list_objects(NAMESPACE, views.MetadataOnlyObject):
        cache.set_namespace(each.metadata.name, each.metadata.labels)
    for other in reader.list_objects(POD, views.Pod):
        if not (without and other.metadata.uid == without) and not other.finished:
            # Pods that wait for the end of their victims count for those that matter no more.
            kept = other.status.nominated_node_name
            kept = kept if (other.spec.priority or 0) >= priority else ""
            if other.spec.node_name or kept:
                cache.set_pod(PodInfo.from_pod(other), other.spec.node_name or kept)
    return cache


def _cache_claimable_objects(cache: SchedulerCache, reader: CachedReader) -> None:
    for kind, objects in cache.claimable.caches.items():
        with suppress(NotFoundError):  # an older Kubernetes
            for obj in reader.list_objects(kind, objects.view):
                objects.set(obj.metadata.key, obj)


def _answer_from_scheduler(pod: Pod, error: ForbiddenError, reader: CachedReader) -> Answer:
    """Explain a pending pod by its PodScheduled message, if listing nodes or pods is denied."""
    about = Ref.of(POD, pod.metadata)
    if said := _unscheduled_message(pod):
        state = BROKEN if _age_s(pod, reader) > _PATIENCE_S else WAITING
        answer = finding(about, "Unschedulable.reported", state=state, message=said)
    else:
        answer = finding(about, "Scheduling.unreported")
    return answer.amended("pod.forbidden", error=format_refusal(error))


def _age_s(pod: Pod, reader: CachedReader) -> float:
    return reader.now - parse_time(pod.metadata.creation_timestamp or "1970-01-01T00:00:00Z")


def _unscheduled_message(pod: Pod) -> str:
    """Return the message of the pod's `PodScheduled=False` condition, or ""."""
    found = (c for c in pod.status.conditions if c.type == "PodScheduled" and c.status == "False")
    return next((condition.message for condition in found), "")


def _explain_by_filtering(
    pod: Pod, info: PodInfo, cache: SchedulerCache, who: ResponsibleScheduler, reader: CachedReader
) -> Answer:
    about = Ref.of(POD, pod.metadata)
    total = len(cache.nodes)
    if not total:
        return finding(about, "NoNodes", wherry=reader.is_wherry)
    verdicts = node_verdicts(info, cache, who.profile)
    found = _obstacles_by_node(verdicts, info, cache)
    if verdicts[0].fits:
        answer = _explain_fitting_pod(
            pod, verdicts[0].node, _provisioning_pvc_name(info, cache), who, reader
        )
    elif kept := pod.status.nominated_node_name:
        absent = missing_leader.missing_leader_message(who.lease, reader)
        answer = finding(about, "Preempting", node=kept, absent=absent)
    else:
        answer = _explain_unschedulable(pod, info, cache, who, found, reader)
    return dataclasses.replace(answer, details=(*_verdict_tables(verdicts, found), *answer.details))


def _explain_fitting_pod(
    pod: Pod, node: str, claim: str, who: ResponsibleScheduler, reader: CachedReader
) -> Answer:
    """Explain a pending pod that fits on `node`; `claim` is one that still waits for its volume."""
    about = Ref.of(POD, pod.metadata)
    said = _unscheduled_message(pod)
    absent = missing_leader.missing_leader_message(who.lease, reader)
    tell = partial(finding, about, node=node, absent=absent)
    if claim:
        return tell("Provisioning", claim=claim)
    if absent:
        return tell(
            "NoLeader.scheduler", culprit=Ref(LEASE, who.lease, "kube-system"), message=said
        )
    if said and not reader.is_wherry and _age_s(pod, reader) > _PATIENCE_S:
        # Its plugins or their settings may differ from those that ran here.
        return tell("Unschedulable.reported", message=said)
    is_running = missing_leader.can_read_lease(who.lease, reader)
    return tell("Scheduling", message=said, within_s=f"{MAX_BACKOFF_S:g}" if is_running else "")


def _explain_unschedulable(
    pod: Pod,
    info: PodInfo,
    cache: SchedulerCache,
    who: ResponsibleScheduler,
    found: Mapping[str, Sequence[Obstacle]],
    reader: CachedReader,
) -> Answer:
    """Explain a pod that fits on no node, with the smallest change that would help."""
    count = _count_pending_replicas(pod, reader)
    proposals = [
        _split_among_replicas(each, count)
        for each in propose_changes(info, cache, who.profile, _keep_selected_nodes(found))
    ]
    enough = (
        p
        for p in proposals
        if count == 1 or has_room_for_replicas(p, info, cache, who.profile, count)
    )
    selected = _keep_selected_nodes(found)
    remedy = _unschedulable_remedy(
        proposals, enough if count <= _MAX_TWINS else (), selected, pod, reader
    )
    reasons = {obstacle.what for each in selected.values() for obstacle in each}
    if limits := [text for words, text in _NODE_LIMITS if any(words in each for each in reasons)]:
        remedy = remedy or Remedy("repair", "")
        remedy = remedy._replace(text="; or ".join(filter(None, (*limits, str(remedy.text)))))
    changes = [
        (
            proposal.text,
            proposal.node,
            ", ".join(f"kubectl {' '.join(c.command)}" for c in proposal.changes if c.command),
        )
        for proposal in proposals
    ]
    details = (DetailTable("CHANGES", ("CHANGE", "NODE", "COMMAND"), changes),) if changes else ()
    where, obstacles = _summarize_obstacles(found)
    answer = finding(
        Ref.of(POD, pod.metadata),
        "Unschedulable",
        remedy=remedy,
        where=where,
        message=obstacles,
        absent=missing_leader.missing_leader_message(who.lease, reader),
        minutes=f"{LONGEST_PARKED_S / 60:g}",
    )
    answer = dataclasses.replace(answer, details=details)
    if (pod.spec.priority or 0) < 0:  # as the placeholders are that keep spare nodes running
        return answer.amended("pod.placeholder", state=WAITING).without_fix()
    return _blame_temporary_obstacle(answer, pod, info, cache, who, reader)


def _blame_temporary_obstacle(
    answer: Answer,
    pod: Pod,
    info: PodInfo,
    cache: SchedulerCache,
    who: ResponsibleScheduler,
    reader: CachedReader,
) -> Answer:
    """Refine an Unschedulable answer if the obstacle is another object that may go away.

    That is a terminating pod, an unready or cordoned node, a rollout's old pods, or pods of Jobs.
    """
    placed = reader.memoize("in the way", lambda: _departing_pods(reader))
    with _cache_without_pods([p.metadata.uid for p in placed if p.metadata.deleting], cache):
        verdicts = node_verdicts(info, cache, who.profile)
        if verdicts[0].fits:
            leaving = finding(answer.about, "Scheduling.leaving", node=verdicts[0].node)
            return dataclasses.replace(leaving, details=answer.details)
        if because := _explain_unavailable_node(_obstacles_by_node(verdicts, info, cache), reader):
            return dataclasses.replace(answer, state=WAITING, remedy=None, because=because)
        old = _old_replica_uids(pod, reader)
        if old and _fits_without(old, info, cache, who):
            return _explain_blocked_by_old_pods(answer, reader)
        if (own := _daemon_sibling_uids(pod, reader)) and _fits_without(own, info, cache, who):
            return _explain_blocked_surge_pod(answer, reader)
        jobs = [p.metadata.uid for p in placed if not p.metadata.deleting]
        if jobs and _age_s(pod, reader) < _QUEUE_S and _fits_without(jobs, info, cache, who):
            return answer.amended("pod.behind-jobs", state=WAITING).without_fix()
    return answer


def _departing_pods(reader: CachedReader) -> list[views.Pod]:
    return [
        pod
        for pod in reader.list_objects(POD, views.Pod)
        if pod.metadata.deleting or ((by := pod.metadata.controller) and by.kind == JOB.kind)
    ]


@contextmanager
def _cache_without_pods(uids: Sequence[str], cache: SchedulerCache) -> Iterator[None]:
    taken = [(cache.node_of(uid), cache.remove_pod(uid)) for uid in uids]
    try:
        yield
    finally:
        for node, each in taken:
            if each is not None:
                cache.set_pod(each, node)


def _fits_without(
    uids: Sequence[str], info: PodInfo, cache: SchedulerCache, who: ResponsibleScheduler
) -> bool:
    with _cache_without_pods(uids, cache):
        return node_verdicts(info, cache, who.profile)[0].fits


def _old_replica_uids(pod: Pod, reader: CachedReader) -> list[str]:
    """Return the uids of the pods in the other ReplicaSets of `pod`'s Deployment."""
    above = owner_chain(Ref.of(POD, pod.metadata), reader)
    namespace = pod.metadata.namespace
    if [each.kind for each in above] != [REPLICA_SET, DEPLOYMENT]:
        return []
    sets = {
        each.metadata.uid
        for each in reader.list_objects(REPLICA_SET, Meta, namespace)
        if (by := each.metadata.controller) and by.uid == above[1].uid
    } - {above[0].uid}
    metas = (each.metadata for each in reader.list_objects(POD, Pod, namespace))
    return [meta.uid for meta in metas if meta.controller and meta.controller.uid in sets]


def _daemon_sibling_uids(pod: Pod, reader: CachedReader) -> list[str]:
    """Return the uids of the placed pods of `pod`'s DaemonSet."""
    owner = pod.metadata.controller
    if owner is None or owner.kind != DAEMON_SET.kind:
        return []
    pods = reader.list_objects(POD, Pod, pod.metadata.namespace)
    return [p.metadata.uid for p in pods if p.metadata.controller == owner and p.spec.node_name]


def _explain_blocked_surge_pod(answer: Answer, reader: CachedReader) -> Answer:
    """Explain a DaemonSet's surge pod that needs what the old pod on its node holds."""
    daemons = top_owner(answer.about, reader)
    body = {"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": 1, "maxSurge": 0}}}}
    found = fix.patch_fix(
        daemons, body, reader, caution="each node is then briefly without its pod"
    )
    return answer.amended("pod.behind-daemon", fix=found, workload=daemons)


def _explain_blocked_by_old_pods(answer: Answer, reader: CachedReader) -> Answer:
    """Explain a new pod that fits only once its Deployment's old pods are gone.

    With `maxUnavailable: 0` the rollout never removes them, so the pod is stuck.
    """
    deployment = top_owner(answer.about, reader)
    spec = (reader.get_json(DEPLOYMENT, deployment.name, deployment.namespace) or {}).get(
        "spec", {}
    )
    limit = spec.get("strategy", {}).get("rollingUpdate", {}).get("maxUnavailable", "25%")
    count = limit if isinstance(limit, int) else int(limit[:-1]) * spec.get("replicas", 1) // 100
    if count:
        return answer.amended("pod.behind-old", workload=deployment)
    remedy = max_unavailable_remedy(deployment, reader)
    return answer.amended("pod.stuck-behind-old", remedy=remedy, workload=deployment)


def _explain_unavailable_node(
    found: Mapping[str, Sequence[Obstacle]], reader: CachedReader
) -> tuple[Answer, ...]:
    """Return the answer for one node whose only obstacle is being unready or cordoned.

    A broken node is preferred. The tuple is empty if there is no such node.
    """
    nodes = (
        reader.get_object(NODE, Node, name)
        for name, each in found.items()
        if each and all(map(_is_state_of_node, each))
    )
    answers = [explain_node(node, reader) for node in islice(filter(None, nodes), 10)]
    return tuple(ranked(each for each in answers if each.state != FINE)[:1])


def _is_state_of_node(obstacle: Obstacle) -> bool:
    """Tell whether an obstacle is a cordon, or the taint of a node that is not well."""
    is_cordon = obstacle.change is not None and obstacle.change.command[:1] == ("uncordon",)
    return is_cordon or _NODE_STATES.search(obstacle.what) is not None


def _provisioning_pvc_name(info: PodInfo, cache: SchedulerCache) -> str:
    """Return the name of the pod's claim that has a selected node but is unbound, or ""."""
    unbound = (
        c.metadata for c in map(cache.claimable.claims.get, info.claims) if c and not c.bound
    )
    return next((meta.name for meta in unbound if SELECTED_NODE in meta.annotations), "")


def _obstacles_by_node(
    verdicts: Sequence[NodeVerdict], info: PodInfo, cache: SchedulerCache
) -> Mapping[str, Sequence[Obstacle]]:
    """Return, by node name, the reasons why the pod does not fit each rejected node."""
    found = {}
    for verdict in verdicts:
        node = cache.node(verdict.node)
        if node is not None and not verdict.fits:
            each = [o for no in verdict.rejections for o in find_obstacles(info, node, cache, no)]
            found[verdict.node] = list({o.what: o for o in each}.values())
    return found


def _summarize_obstacles(found: Mapping[str, Sequence[Obstacle]]) -> tuple[str, str]:
    """Return where a pod does not fit, and why, the most frequent reasons first.

    `found` has the obstacles by node. Each reason shows the figures of the node closest to fitting.
    """
    meant = {n: each for n, each in found.items() if all(o.what != ELSEWHERE for o in each)}
    if 0 < len(meant) < len(found):  # a DaemonSet's pod
        return "does not fit on the node that it is meant for", _format_reasons(meant)
    if len(selected := _keep_selected_nodes(found)) < len(found):
        nodes = f"any of the {len(selected)} nodes" if len(selected) > 1 else "the only node"
        return f"does not fit on {nodes} that it selects", _format_reasons(selected)
    if len(found) == 1:
        return "does not fit on the only node", _format_reasons(found)
    return f"fits on none of the {len(found)} nodes", _format_reasons(found)


def _keep_selected_nodes(
    found: Mapping[str, Sequence[Obstacle]],
) -> Mapping[str, Sequence[Obstacle]]:
    """Keep only the nodes that the pod's nodeSelector and node affinity allow.

    The obstacles of other nodes do not matter to the user. If no node is allowed, keep them all.
    """
    allowed = {
        n: each for n, each in found.items() if all(o.plugin != "NodeAffinity" for o in each)
    }
    return allowed or found


def _format_reasons(found: Mapping[str, Sequence[Obstacle]]) -> str:
    by_reason: dict[str, dict[str, Obstacle]] = {}
    for node, each in sorted(found.items(), key=lambda item: _obstacle_sort_key(item[1])):
        for obstacle in each:
            by_reason.setdefault(obstacle.what, {})[node] = obstacle
    frequent = sorted(by_reason.items(), key=lambda item: (-len(item[1]), item[0]))
    parts = [_format_reason_with_nodes(what, on, len(found)) for what, on in frequent[:MAX_REASONS]]
    if len(frequent) > MAX_REASONS:
        parts.append(f"{len(frequent) - MAX_REASONS} more reasons (-v)")
    return "; ".join(parts)


def _obstacle_sort_key(each: Sequence[Obstacle]) -> tuple[int, float]:
    """Return a sort key for a node's obstacles: their number, then the cost of fixing them."""
    return len(each), sum(o.change.cost for o in each if o.change is not None)


def _format_reason_with_nodes(what: str, on: Mapping[str, Obstacle], total: int) -> str:
    """Format one reason why a pod does not fit, with the nodes to which it applies.

    For example: `insufficient cpu on all (n3: requests 64, 31.8 of 32 free)`.
    """
    node, nearest = next(iter(on.items()))
    where = f" on {len(on)} nodes"
    if len(on) == total:
        where = " on all" if total > 1 and nearest.change is not None else ""
    elif len(on) == 1:
        where = f" on {node}"
    if not nearest.number:
        return f"{what}{where}"
    numbers = {obstacle.number for obstacle in on.values()}
    return f"{what}{where} ({f'{node}: ' if len(numbers) > 1 else ''}{nearest.number})"


def _count_pending_replicas(pod: Pod, reader: CachedReader) -> int:
    """Count the replicas of `pod`'s workload that need a node.

    The count includes both the pods that wait and those that are still to be created.
    """
    owner = pod.metadata.controller
    if owner is None or owner.kind == DAEMON_SET.kind:
        return 1
    pods = reader.list_objects(POD, Pod, pod.metadata.namespace)
    twins = [each for each in pods if each.metadata.controller == owner and not each.finished]
    _, workload = fix.workload_of(Ref.of(POD, pod.metadata), reader) or (None, {})
    wanted: int = max(len(twins), workload.get("spec", {}).get("replicas", 1))
    return max(1, wanted - sum(bool(each.spec.node_name) for each in twins))


def _split_among_replicas(proposal: Proposal, count: int) -> Proposal:
    """Return a proposal whose lower requests leave room for `count` such pods."""
    changes = (each.shared(count) if each.shared else each for each in proposal.changes)
    return Proposal(tuple(changes), proposal.node)


def _unschedulable_remedy(
    proposals: Sequence[Proposal],
    enough: Iterable[Proposal],
    found: Mapping[str, Sequence[Obstacle]],
    pod: Pod,
    reader: CachedReader,
) -> Remedy | None:
    """Return the best proposal for an unschedulable pod, and a command for the best of `enough`.

    Those also make room for the other pending pods of its workload.
    """
    if not proposals:
        reasons = [obstacle.what for each in found.values() for obstacle in each]
        return next((known for word, known in _CLAIMS if any(word in r for r in reasons)), None)

    def describe_proposal(proposal: Proposal) -> str:
        where = ""
        if any(change.is_pod_change for change in proposal.changes):
            made_by = owning_workload_name(pod, reader)
            where = f" in {made_by}" if made_by else " in a new pod"
        is_new = not proposal.node or any(each.adds_node for each in proposal.changes)
        return f"{proposal.text}{where}" + ("" if is_new else f", and it fits on {proposal.node}")

    for each in enough:
        if any(change.adds_node for change in proposals[0].changes):
            break  # its author wants such a node: to take another one is no remedy to run blindly
        if commands := _proposal_fix(each, pod, reader):
            best = "" if each is proposals[0] else f"{describe_proposal(proposals[0])}; or "
            return Remedy("change", best + describe_proposal(each), commands)
    return _suggest_fewer_replicas(describe_proposal(proposals[0]), found, pod, reader)


def _suggest_fewer_replicas(
    best: str, found: Mapping[str, Sequence[Obstacle]], pod: Pod, reader: CachedReader
) -> Remedy:
    """Return the remedy `best`, with the alternative of running fewer replicas if that helps.

    It helps a Deployment that keeps its pods apart, by inter-pod affinity or by host ports.
    """
    above = owner_chain(Ref.of(POD, pod.metadata), reader)
    is_apart = any(
        o.plugin in ("InterPodAffinity", "NodePorts") for each in found.values() for o in each
    )
    pods = reader.list_objects(POD, Pod, pod.metadata.namespace)
    placed = sum(
        bool(p.spec.node_name) and p.metadata.controller == pod.metadata.controller for p in pods
    )
    if not (is_apart and placed and above and above[-1].kind == DEPLOYMENT) or _old_replica_uids(
        pod, reader
    ):
        return Remedy("change", best)
    return Remedy(
        "change",
        f"{best}; or scale {above[-1]} to {placed}",
        fix.scale_fix(above[-1], placed, reader),
    )


def _proposal_fix(proposal: Proposal, pod: Pod, reader: CachedReader) -> Fix | None:
    caution = "; ".join(dict.fromkeys(each.caution for each in proposal.changes if each.caution))
    if all(each.node_patch for each in proposal.changes):
        node = Ref(NODE, proposal.node)
        writes = (Write("patch", node, c.node_patch, arguments=c.command) for c in proposal.changes)
        return fix.make_fix(reader, *writes, caution=caution)

    def merge_patches(spec: Json) -> Json:
        patches = [each.patch(spec) for each in proposal.changes]
        merged = {key: value for each in patches for key, value in each.items()}
        return merged if all(patches) and len(merged) == len(patches) else {}

    return fix.pod_template_fix(Ref.of(POD, pod.metadata), merge_patches, reader, caution)


_NODE_LIMITS: Final = (
    (
        r"too many pods",
        "add nodes, or raise their maxPods, which on a cloud may need a larger instance type",
    ),
    (r"max volume count", "add nodes, or use an instance type that attaches more disks"),
)
"""The remedy for a limit of the node, which no change to the pod gets around."""
_CLAIMS: Final = (
    (
        r'" has an unfinished restore',
        Remedy(
            "repair",
            "repeat the 'wherry undo' or 'wherry volume restore --kept' that was interrupted; to "
            f"start without those files, remove the PVC's annotation {RESTORING}",
        ),
    ),
    (
        r'" is held for ',
        Remedy(
            "wait",
            "wait: the hold ends when that operation finishes, or a minute after it was killed",
        ),
    ),
    (
        r'persistentvolumeclaim "',
        Remedy(
            "change", "create the PersistentVolumeClaim, or correct claimName in the pod's volumes"
        ),
    ),
    (volume_binding.UNBOUND, Remedy("wait", "wait until its PVCs are bound")),
    (
        volume_binding.NO_VOLUME,
        Remedy("create", "create a PersistentVolume of the PVC's class, size and access modes"),
    ),
    (volume_binding.ELSEWHERE, Remedy("repair", "bring back the node that has the volume")),
    (
        NO_DEVICES,
        Remedy("inspect", "compare its ResourceClaims with the free devices in the ResourceSlices"),
    ),
    (volume_restrictions.IN_USE, Remedy("delete", "delete the other pod that uses the PVC")),
)
"""The remedy for a reason of the scheduler that contains these words."""


def owning_workload_name(pod: Pod, reader: CachedReader) -> str:
    """Return the workload that created `pod`, such as `deployment/web`; "" for a bare pod."""
    owner = pod.metadata.controller
    if owner is not None and owner.kind == REPLICA_SET.kind:
        try:
            rs = reader.get_object(REPLICA_SET, Meta, owner.name, pod.metadata.namespace)
        except ForbiddenError:
            rs = None
        above = rs.metadata.controller if rs is not None else None
        if above is not None and above.kind == DEPLOYMENT.kind:
            owner = above
    return f"{owner.kind.lower()}/{owner.name}" if owner is not None else ""


def _verdict_tables(
    verdicts: Sequence[NodeVerdict], found: Mapping[str, Sequence[Obstacle]]
) -> Sequence[DetailTable]:
    """Return the `-v` tables REFUSED (why nodes reject the pod) and SCORES (of the others)."""
    refused = [
        (node, obstacle.plugin, obstacle.what, obstacle.number)
        for node, each in found.items()
        for obstacle in each
    ]
    fitting = [verdict for verdict in verdicts if verdict.fits]
    plugins = list({name: None for verdict in fitting for name in verdict.scores})
    scores: list[tuple[str | int, ...]] = [
        (v.node, v.total_score, *(v.scores.get(name, 0) for name in plugins)) for v in fitting
    ]
    tables = []
    if refused:
        tables.append(DetailTable("REFUSED", ("NODE", "PLUGIN", "REASON", "NUMBERS"), refused))
    if scores:
        tables.append(DetailTable("SCORES", ("NODE", "TOTAL", *plugins), scores))
    return tables


def rescheduling_tables(pod: Pod, reader: CachedReader) -> Sequence[DetailTable]:
    """Return tables of node scores and rejections as if a scheduled pod were placed again now."""
    try:
        info, cache = _read_scheduler_state(pod, reader)
    except ForbiddenError:
        return ()
    who = find_responsible_scheduler(pod.spec.scheduler_name, reader)
    if who is None:
        return ()
    verdicts = node_verdicts(info, cache, who.profile)
    return _verdict_tables(verdicts, _obstacles_by_node(verdicts, info, cache))
