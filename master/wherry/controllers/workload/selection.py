"""Finds the pods of a selector, and the selectors of a pod, without a scan of all. Pure.

Both indexes have values such as `shop/app=web`. A pod is filed under each of its labels, and a
selector under one label that it requires. A selector that requires none is filed under `shop`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from wherry.api.kinds import POD, Kind
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.selectors import LabelSelector
from wherry.control.framework import Caches, Index

_SELECTOR: Final = "selector"


def _filed_under(meta: ObjectMeta) -> list[str]:
    namespace = meta.namespace
    return [namespace, *[f"{namespace}/{key}={value}" for key, value in meta.labels.items()]]


def _choices(namespace: str, selector: LabelSelector) -> list[list[str]]:
    """Return lists of index values. What `selector` matches has one value of each list."""
    required = (each for each in selector.requirements if each.op == "in" and each.values)
    found = [[f"{namespace}/{each.key}={value}" for value in each.values] for each in required]
    return found or [[namespace]]


PODS_BY_LABEL: Final = Index(POD, "label", lambda pod: _filed_under(pod.metadata))


def pods_selected_by(caches: Caches, namespace: str, selector: LabelSelector) -> list[Pod]:
    """Return the namespace's pods that match `selector`. It needs `PODS_BY_LABEL`."""
    pods = caches[POD]
    candidates = (
        [pod for value in values for pod in pods.by_index(PODS_BY_LABEL.name, value)]
        for values in _choices(namespace, selector)
    )
    return [pod for pod in min(candidates, key=len) if selector.matches(pod.metadata.labels)]


@dataclass(frozen=True, slots=True)
class Selectors:
    """The objects of `kind` by their selectors; `selector_of` gives None if one selects nothing."""

    kind: Kind
    selector_of: Callable[[Any], LabelSelector | None]

    @property
    def index(self) -> Index:
        """The index that `keys_selecting` needs."""
        return Index(self.kind, _SELECTOR, self._values)

    def keys_selecting(self, caches: Caches, meta: ObjectMeta) -> set[str]:
        """Return the keys of those whose selector matches the object with `meta`."""
        cache = caches[self.kind]
        if cache.is_index_empty(_SELECTOR):  # each new pod asks six kinds, and few clusters use all
            return set()
        return {
            each.metadata.key
            for value in _filed_under(meta)
            for each in cache.by_index(_SELECTOR, value)
            if (selector := self.selector_of(each)) is not None and selector.matches(meta.labels)
        }

    def _values(self, obj: Any) -> Iterable[str]:
        if (selector := self.selector_of(obj)) is None:
            return ()
        # Any choice is right. The longest value is most often the application's own name.
        choices = _choices(obj.metadata.namespace, selector)
        return max(choices, key=lambda values: min(len(v.rpartition("=")[2]) for v in values))
