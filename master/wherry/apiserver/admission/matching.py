"""Decides whether a webhook or policy applies to a request, and in which API version.

A rule for `autoscaling/v1` also matches a request to `autoscaling/v2`, unless `matchPolicy` is
Exact. The webhook or policy then gets the objects in v1, the version that it knows.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.review import object_name
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.kinds.rules.selector import compile_selector, validate_label_selector

_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]


class RequestMatcher:
    """Matches requests against the rules and selectors of a webhook or a `MatchResources`.

    Args:
        spec: Has the selectors, `matchPolicy` and `excludeResourceRules`.
        rules: The resource rules, of which one must match; None matches every resource.
    """

    def __init__(self, spec: Object, rules: Sequence[Object] | None) -> None:
        self._rules = rules
        self._excluded = spec.get("excludeResourceRules", ())
        self._exact = spec.get("matchPolicy") == "Exact"
        selectors = {name: spec.get(name, {}) for name in ("namespaceSelector", "objectSelector")}
        self._namespaces, self._objects = map(compile_selector, selectors.values())
        self._wrong = [c for each in selectors.items() for c in validate_label_selector(*each)]

    async def match(self, attempt: AdmissionAttempt, view: AdmissionView) -> Resource | None:
        """Return the resource in the API version in which the request matches; None if no match.

        Raises:
            InternalError: the rules match, and a selector is invalid (an old release stored it).
            NotFoundError: the namespace, whose labels are needed, does not exist.
        """
        version = self._matching_version(self._rules, attempt, view)
        if version is None or (
            self._excluded and self._matching_version(self._excluded, attempt, view)
        ):
            return None
        if self._wrong:
            raise status_errors.internal_error(f"{self._wrong[0].field}: {self._wrong[0].message}")
        if self._objects and not any(
            self._objects.matches(obj["metadata"].get("labels", {}))
            for obj in (attempt.object, attempt.old or {})
            if "metadata" in obj
        ):
            return None
        labels = await _namespace_labels(attempt, view) if self._namespaces else None
        return version if labels is None or self._namespaces.matches(labels) else None

    def _matching_version(
        self, rules: Sequence[Object] | None, attempt: AdmissionAttempt, view: AdmissionView
    ) -> Resource | None:
        requested = attempt.request.requested or attempt.request.resource
        if rules is None:
            return requested
        rules = [rule for rule in rules if _rule_matches(rule, attempt)]
        if any(_has_version(rule, requested.kind) for rule in rules):
            return requested
        if self._exact or not rules:
            return None
        versions = view.served_versions(attempt.request.resource)
        return next((v for rule in rules for v in versions if _has_version(rule, v.kind)), None)


def _rule_matches(rule: Object, attempt: AdmissionAttempt) -> bool:
    """Tell whether a rule matches the request's operation, scope, resource and object name.

    The API group and version are not compared.
    """
    kind = attempt.request.resource.kind
    part = attempt.request.subresource
    resources = (text.partition("/") for text in rule.get("resources", ()))
    return (
        _is_listed_or_wildcard(attempt.operation, rule.get("operations", ()))
        and rule.get("scope", "*") in ("*", "Namespaced" if kind.namespaced else "Cluster")
        and any(plural in ("*", kind.plural) and sub in ("*", part) for plural, _, sub in resources)
        and (not rule.get("resourceNames") or object_name(attempt) in rule["resourceNames"])
    )


def _has_version(rule: Object, kind: Kind) -> bool:
    groups = rule.get("apiGroups", ())
    versions = rule.get("apiVersions", ())
    return _is_listed_or_wildcard(kind.group, groups) and _is_listed_or_wildcard(
        kind.version, versions
    )


def _is_listed_or_wildcard(value: str, listed: Sequence[str]) -> bool:
    return value in listed or "*" in listed


async def _namespace_labels(
    attempt: AdmissionAttempt, view: AdmissionView
) -> Mapping[str, str] | None:
    """Return the labels to match a `namespaceSelector` against.

    For a Namespace these are its own labels. For other cluster-scoped kinds the result is None.
    """
    request = attempt.request
    if request.resource is _NAMESPACE:
        itself = attempt.object if attempt.object and not request.subresource else attempt.old
        return dict((itself or {})["metadata"].get("labels", {}))
    if not request.resource.kind.namespaced:
        return None
    found = await view.find(_NAMESPACE, "", request.namespace)
    if found is None:
        raise status_errors.not_found(_NAMESPACE, request.namespace)
    return found.index.metadata.labels
