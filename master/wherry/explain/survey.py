"""Everything that is wrong in a cluster or namespace, one entry for each cause. Pure.

Each object's answer is a tree whose leaves are the causes. Leaves that name the same thing are
merged: a missing ConfigMap is one problem, which affects 300 pods, their Deployment and its Service.
Each kind is listed once, and of the pods of one controller that fail alike only one is explained.
Pods without a controller share an entry if they have the same containers and the same answer.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import Kind
from wherry.api.objects import Meta
from wherry.control.explanation import BROKEN, FINE, Json, Ref
from wherry.explain import leader, mesh
from wherry.explain.answer import Answer, plain, ref_json, sentence, to_json
from wherry.explain.ask import ask
from wherry.explain.pod import silent_node
from wherry.explain.reader import CachedReader
from wherry.explain.references import GATEWAY, HTTP_ROUTE
from wherry.explain.views import Pod
from wherry.explain.workload import sort_of, unwell

_WORKLOADS: Final = (
    k.DEPLOYMENT,
    k.STATEFUL_SET,
    k.DAEMON_SET,
    k.REPLICA_SET,
    k.REPLICATION_CONTROLLER,
    k.JOB,
    k.CRON_JOB,
)
_KINDS: Final = (
    k.NODE,
    k.NAMESPACE,
    k.PERSISTENT_VOLUME_CLAIM,
    *_WORKLOADS,
    k.HORIZONTAL_POD_AUTOSCALER,
    k.SERVICE,
    k.INGRESS,
    GATEWAY,
    HTTP_ROUTE,
    k.MUTATING_WEBHOOK_CONFIGURATION,
    k.VALIDATING_WEBHOOK_CONFIGURATION,
    k.API_SERVICE,
)
_CONSULTED: Final = (k.EVENT, k.ENDPOINT_SLICE, k.NETWORK_POLICY)
_OWN_CAUSES: Final = ("ContainerExited", "OOMKilled", "ProbeFailed", "SelectorMatchesNoPod")
"""Reasons that count beside those in `because`, such as a crash beside a missing pull secret."""
_BRIEF: Final = 3


@dataclass(frozen=True, slots=True)
class Problem:
    """One cause, and the other objects that suffer from it, pods last."""

    answer: Answer
    affected: tuple[Ref, ...]


@dataclass(frozen=True, slots=True)
class Survey:
    """The problems, broken before waiting, and the kinds that the user may not list."""

    problems: tuple[Problem, ...]
    unread: tuple[Kind, ...]


def survey(reader: CachedReader, namespace: str = "") -> Survey:
    """Find what is wrong in a namespace and with the nodes; with "", in the whole cluster.

    Raises:
        ForbiddenError: the user may list none of the kinds there.
    """
    kinds = [kind for kind in _KINDS if kind.namespaced or kind == k.NODE or not namespace]
    read, refused = _list_all(kinds, namespace, reader)
    found = _Found(reader)
    for name in (leader.SCHEDULER, leader.CONTROLLERS):
        if absent := leader.explain_absent(name, reader):
            found.note(absent)
    for pods in _alike(reader.all(k.POD, Pod, namespace), reader) if k.POD in read else ():
        bare = pods[0].metadata.controller is None
        containers = msgspec.json.encode(pods[0].spec.containers) if bare else b""
        found.explain([Ref.of(k.POD, pod.metadata) for pod in pods], containers)
    for kind in filter(read.__contains__, kinds):
        for each in reader.all(kind, Meta, namespace):
            owner = each.metadata.controller
            if not (owner and owner.kind in (k.DEPLOYMENT.kind, k.CRON_JOB.kind)):
                found.explain([Ref.of(kind, each.metadata)])
    for leftover in mesh.leftovers(reader, namespace):
        found.note(leftover)
    return Survey(found.problems(), refused)


def _list_all(
    kinds: Sequence[Kind], namespace: str, reader: CachedReader
) -> tuple[list[Kind], tuple[Kind, ...]]:
    """Fill the cache; return the kinds that were read, and those that are forbidden."""
    refused: dict[Kind, ForbiddenError] = {}
    read: list[Kind] = []
    for kind in (k.POD, *kinds, *_CONSULTED):
        try:
            reader.raw(kind, namespace if kind.namespaced else "")
            read.append(kind)
        except ForbiddenError as error:
            refused[kind] = error
        except NotFoundError:
            pass  # the cluster does not serve the kind
    if k.POD in refused and not any(kind.namespaced for kind in read):
        raise refused[k.POD]
    return read, tuple(refused)


def _alike(pods: Sequence[Pod], reader: CachedReader) -> list[list[Pod]]:
    """Group the pods that are not well. One that has ended is its controller's to report."""
    groups = defaultdict(list)
    for pod in sorted(pods, key=lambda pod: (len(pod.metadata.name), pod.metadata.name)):
        meta, owner = pod.metadata, pod.metadata.controller
        over = pod.status.phase == "Succeeded" or (pod.finished and owner is not None)
        if meta.deleting or (not over and unwell(pod, reader)):
            node = pod.spec.node_name
            away = node if node and silent_node(node, reader) else ""
            groups[owner.uid if owner else meta.key, sort_of(pod), away].append(pod)
    return list(groups.values())


class _Found:
    """The causes so far, each with the objects that lead to it."""

    def __init__(self, reader: CachedReader) -> None:
        self._reader = reader
        self._causes: dict[Hashable, tuple[Answer, dict[Ref, None]]] = {}
        self._of_pod: dict[Ref, list[Hashable]] = {}
        self._first_bare_pod: dict[Hashable, Ref] = {}

    def explain(self, alike: Sequence[Ref], containers: bytes = b"") -> None:
        """Explain the first of these objects, and note its causes for all.

        Args:
            alike: Objects that fail in the same way.
            containers: The encoded containers of a pod that has no controller.
        """
        first = alike[0]
        with suppress(ForbiddenError, NotFoundError):
            answer = ask(
                first.kind,
                first.name,
                first.namespace,
                self._reader,
                lint=first.kind not in _WORKLOADS,
            )
            twin = first
            if containers:
                same = (first.namespace, containers, _causes(answer, first))
                twin = self._first_bare_pod.setdefault(same, first)
            keys = list(self._keys(answer)) if twin == first else self._of_pod[twin]
            for key in keys:
                self._causes[key][1].update(dict.fromkeys(alike))
            if first.kind == k.POD:
                self._of_pod.update(dict.fromkeys(alike, keys))

    def note(self, answer: Answer) -> None:
        """Note a cause that may affect nothing yet."""
        list(self._keys(answer))

    def _keys(self, answer: Answer) -> Iterator[Hashable]:
        if answer.state == FINE:
            return
        for ref in (answer.about, answer.culprit):
            if ref in self._of_pod:
                yield from self._of_pod[ref]
                return
        below = [key for cause in answer.because for key in self._keys(cause)]
        yield from below
        if not below or answer.reason in _OWN_CAUSES:
            ref = answer.culprit or answer.about
            key = (ref.kind, ref.namespace, ref.name, answer.reason)
            known, affected = self._causes.get(key, (answer, {}))
            # A node's own answer replaces that of the first pod which pointed to it.
            better = _directness(answer) > _directness(known)
            self._causes[key] = (answer if better else known, affected)
            yield key

    def problems(self) -> tuple[Problem, ...]:
        """Return the causes, the worst first."""
        found = [
            Problem(
                answer,
                tuple(
                    sorted((ref for ref in refs if _order(ref) != _order(answer.about)), key=_order)
                ),
            )
            for answer, refs in self._causes.values()
        ]
        found.sort(key=lambda p: (p.answer.state != BROKEN, _order(p.answer.about)[1:]))
        return tuple(found)


def _causes(answer: Answer, pod: Ref) -> Hashable:
    """Return what an answer says, without the name of the pod that was asked about."""
    about = None if answer.about == pod else answer.about
    below = tuple(_causes(each, pod) for each in answer.because)
    return about, answer.state, answer.cause, answer.culprit, below


def _directness(answer: Answer) -> tuple[bool, bool]:
    return answer.culprit is None, bool(answer.about.uid)


def _order(ref: Ref) -> tuple[bool, str, str]:
    return ref.kind == k.POD, ref.namespace, str(ref)


def format_survey(found: Survey, namespace: str, *, verbose: bool = False) -> str:
    """Return a line for each problem; with `verbose`, its remedy below it."""
    lines = []
    for problem in found.problems:
        answer, where = problem.answer, problem.answer.about.namespace
        where = f"{where}: " if where and where != namespace else ""
        text = sentence(f"{where}{answer.subject} {answer.cause}")
        lines.append(f"{answer.state:<7}  {text}{_affected(problem, namespace)}")
        if verbose and answer.helps:
            lines.append(f"{'':<7}  What helps: {sentence(answer.helps)}")
    if not lines:
        where = f"namespace {plain(namespace)}" if namespace else "the cluster"
        lines.append(f"Nothing is wrong in {where}.")
    if found.unread:
        lines.append(f"You may not list: {', '.join(kind.plural for kind in found.unread)}.")
    return "\n".join(lines) + "\n"


def _affected(problem: Problem, namespace: str) -> str:
    refs, about = problem.affected, problem.answer.about
    here = ("", about.namespace or namespace)
    pods = sum(ref.kind == k.POD for ref in refs)
    named = [
        plain(f"{ref}" if ref.namespace in here else f"{ref} in {ref.namespace}")
        for ref in refs
        if ref.kind != k.POD or pods == 1
    ]
    if len(named) > _BRIEF:
        named[_BRIEF:] = [f"{len(named) - _BRIEF} more"]
    named += [f"{pods}{' other' * (about.kind == k.POD)} pods"] * (pods > 1)
    return f" Affects {', '.join(named)}." if named else ""


def survey_json(found: Survey) -> Json:
    """Return the survey as `-o json` prints it."""
    problems = [
        to_json(problem.answer) | {"affected": [ref_json(ref) for ref in problem.affected]}
        for problem in found.problems
    ]
    return {"problems": problems, "unread": [kind.qualified for kind in found.unread]}
