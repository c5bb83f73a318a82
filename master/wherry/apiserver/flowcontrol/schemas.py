"""Finds a request's FlowSchema: the matching one with the lowest `matchingPrecedence`. Pure.

Source: apiserver `util/flowcontrol/rule.go`.
"""

from collections.abc import Container, Mapping
from functools import lru_cache

import msgspec

from wherry.api import Object
from wherry.apiserver.access.authorization.decision_cache import DecisionCache
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.flow_defaults import CATCH_ALL

_USERS = 8192
"""Users whose rules are remembered; each node is one."""


class Flow(msgspec.Struct, frozen=True):
    """An API Priority and Fairness flow: priority level, FlowSchema and flow distinguisher.

    The requests of a flow wait in one queue.
    """

    level: str
    schema: str
    distinguisher: str


def priority_level_name(spec: Object) -> str:
    """Return the priority level that a FlowSchema names."""
    return str(spec["priorityLevelConfiguration"]["name"])


class FlowClassifier:
    """Classifies requests into flows by the FlowSchemas whose `specs` are given by name.

    A FlowSchema whose priority level is not in `levels` matches nothing.
    """

    def __init__(self, specs: Mapping[str, Object], levels: Container[str]) -> None:
        ordered = sorted(specs.items(), key=lambda one: (one[1]["matchingPrecedence"], one[0]))
        self._rules = [
            (
                rule,
                priority_level_name(spec),
                name,
                spec.get("distinguisherMethod", {}).get("type", ""),
            )
            for name, spec in ordered
            if priority_level_name(spec) in levels
            for rule in spec.get("rules", ())
        ]
        self._rules_of = lru_cache(_USERS)(self._rules_for_subject)
        self.classify = DecisionCache(self._classify).get
        """Returns a request's flow, cached by user, verb and resource."""

    def _classify(self, user: User, attributes: RequestAttributes) -> Flow:
        matches = _matches_path if attributes.path else _matches_resource
        for rule, level, schema, method in self._rules_of(user.name, user.groups):
            if matches(rule, attributes):
                by = user.name if method == "ByUser" else attributes.namespace if method else ""
                return Flow(level, schema, by)
        return Flow(CATCH_ALL, CATCH_ALL, user.name)

    def _rules_for_subject(
        self, name: str, groups: tuple[str, ...]
    ) -> list[tuple[Object, str, str, str]]:
        return [
            row
            for row in self._rules
            if any(_matches_subject(subject, name, groups) for subject in row[0]["subjects"])
        ]


def _matches_subject(subject: Object, name: str, groups: tuple[str, ...]) -> bool:
    if subject["kind"] == "User":
        return subject["user"]["name"] in ("*", name)
    if subject["kind"] == "Group":
        return subject["group"]["name"] in ("*", *groups)
    account = subject["serviceAccount"]
    prefix = f"system:serviceaccount:{account['namespace']}:"
    return name.startswith(prefix) and account["name"] in ("*", name.removeprefix(prefix))


def _is_listed_or_wildcard(listed: list[str], value: str) -> bool:
    return "*" in listed or value in listed


def _matches_resource(rules: Object, attributes: RequestAttributes) -> bool:
    resource = (
        f"{attributes.resource}/{attributes.subresource}"
        if attributes.subresource
        else attributes.resource
    )
    namespace = attributes.namespace
    for rule in rules.get("resourceRules", ()):
        if (
            _is_listed_or_wildcard(rule["resources"], resource)
            and _is_listed_or_wildcard(rule["verbs"], attributes.verb)
            and _is_listed_or_wildcard(rule["apiGroups"], attributes.group)
            and (
                _is_listed_or_wildcard(rule.get("namespaces", []), namespace)
                if namespace
                else rule.get("clusterScope")
            )
        ):
            return True
    return False


def _matches_path(rules: Object, attributes: RequestAttributes) -> bool:
    """Tell whether a FlowSchema rule's `nonResourceRules` match the request's verb and path.

    A URL also matches the paths below it, with or without `/*`.
    """
    return any(
        url == attributes.path
        or attributes.path.startswith(url.removesuffix("*").removesuffix("/") + "/")
        for rule in rules.get("nonResourceRules", ())
        if _is_listed_or_wildcard(rule["verbs"], attributes.verb)
        for url in rule["nonResourceURLs"]
    )
