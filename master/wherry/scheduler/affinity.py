"""Inter-pod affinity and anti-affinity terms, compiled once for each pod. Pure.

Pods made from one template have equal terms, so a term is a value that can be counted: a
thousand replicas that keep apart are one entry of the cache (`SchedulerCache.anti_affinity_terms`).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from wherry.api.objects import LabelSelector as LabelSelectorView
from wherry.api.selectors import LabelSelector
from wherry.scheduler.views import Affinity, PodAffinityTerm


@dataclass(frozen=True, slots=True)
class AffinityTerm:
    """A compiled PodAffinityTerm: a pod selector, its namespaces and its `topologyKey`.

    Attributes:
        topology_key: Such as `kubernetes.io/hostname`.
        selector: Which pods; None selects none, an empty one all.
        namespaces: Where they are, by name.
        namespace_selector: Where they are, by the namespace's labels; None selects none.
    """

    topology_key: str
    selector: LabelSelector | None
    namespaces: frozenset[str]
    namespace_selector: LabelSelector | None = None

    def covers_namespace(self, namespace: str, labels: Mapping[str, str]) -> bool:
        """Tell whether the term applies to `namespace`, given the namespace's `labels`."""
        if namespace in self.namespaces:
            return True
        return self.namespace_selector is not None and self.namespace_selector.matches(labels)

    def selects_pod(self, labels: Mapping[str, str]) -> bool:
        """Tell whether the term's `labelSelector` matches a pod's `labels`."""
        return self.selector is not None and self.selector.matches(labels)


class WeightedAffinityTerm(NamedTuple):
    """A pod affinity term with its scoring weight, which is negative for anti-affinity.

    A `required` term is scored with `InterPodAffinity.hard_weight` instead of `weight`.
    """

    term: AffinityTerm
    weight: int
    required: bool = False


@dataclass(frozen=True, slots=True)
class PodTerms:
    """A pod's compiled terms of inter-pod affinity and anti-affinity.

    Attributes:
        near: Required affinity: all must hold.
        apart: Required anti-affinity: none may hold.
        wishes: Preferred affinity and anti-affinity.
        draws: The terms that score nodes for later pods once this pod is placed: `wishes`, `near`.
    """

    near: tuple[AffinityTerm, ...] = ()
    apart: tuple[AffinityTerm, ...] = ()
    wishes: tuple[WeightedAffinityTerm, ...] = ()
    draws: tuple[WeightedAffinityTerm, ...] = ()


NO_TERMS = PodTerms()


def compile_pod_terms(affinity: Affinity | None, namespace: str) -> PodTerms:
    """Compile the inter-pod affinity and anti-affinity terms of a pod in `namespace`."""
    if affinity is None or (affinity.pod_affinity is None and affinity.pod_anti_affinity is None):
        return NO_TERMS
    near = []
    apart = []
    wishes = []
    if affinity.pod_affinity is not None:
        near = [_compile_term(term, namespace) for term in affinity.pod_affinity.required]
        wishes += [
            WeightedAffinityTerm(_compile_term(wish.pod_affinity_term, namespace), wish.weight)
            for wish in affinity.pod_affinity.preferred
        ]
    if affinity.pod_anti_affinity is not None:
        apart = [_compile_term(term, namespace) for term in affinity.pod_anti_affinity.required]
        wishes += [
            WeightedAffinityTerm(_compile_term(wish.pod_affinity_term, namespace), -wish.weight)
            for wish in affinity.pod_anti_affinity.preferred
        ]
    draws = (*wishes, *(WeightedAffinityTerm(term, 1, required=True) for term in near))
    return PodTerms(tuple(near), tuple(apart), tuple(wishes), draws)


def _compile_term(term: PodAffinityTerm, namespace: str) -> AffinityTerm:
    """Compile one term; a term without namespaces applies to the pod's own namespace."""
    own = not term.namespaces and term.namespace_selector is None
    return AffinityTerm(
        term.topology_key,
        _compile_selector(term.label_selector),
        frozenset((namespace,) if own else term.namespaces),
        _compile_selector(term.namespace_selector),
    )


def _compile_selector(selector: LabelSelectorView | None) -> LabelSelector | None:
    return None if selector is None else selector.compiled()
