"""RBAC's PolicyRule: which requests it allows, and whether some rules cover another. Pure.

Source: kubernetes `pkg/apis/rbac/v1/evaluation_helpers.go`, component-helpers `rbac/validation`.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import msgspec

from wherry.apiserver.verbs import RequestAttributes


class PolicyRule(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """An RBAC PolicyRule: allows its verbs on its resources of its API groups, or on its URL paths.

    `*` matches any value.
    """

    verbs: tuple[str, ...] = ()
    api_groups: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()
    resource_names: tuple[str, ...] = ()
    paths: tuple[str, ...] = msgspec.field(default=(), name="nonResourceURLs")

    def allows_request(self, attributes: RequestAttributes) -> bool:
        """Tell whether the rule allows a request, leaving `resourceNames` aside."""
        if not self.has_verb(attributes.verb):
            return False
        if attributes.path:
            return self.has_path(attributes.path)
        resource = (
            f"{attributes.resource}/{attributes.subresource}"
            if attributes.subresource
            else attributes.resource
        )
        return self.has_group(attributes.group) and self.has_resource(resource)

    def has_verb(self, verb: str) -> bool:
        """Tell whether the rule's `verbs` contain `verb` or `*`."""
        return verb in self.verbs or "*" in self.verbs

    def has_group(self, group: str) -> bool:
        """Tell whether the rule's `apiGroups` contain `group` or `*`."""
        return group in self.api_groups or "*" in self.api_groups

    def has_resource(self, resource: str) -> bool:
        """Tell whether the rule's `resources` match a resource such as `pods` or `pods/log`.

        `*/log` in a rule matches `pods/log`, but `pods/*` is not a wildcard.
        """
        if resource in self.resources or "*" in self.resources:
            return True
        _, slash, subresource = resource.partition("/")
        return bool(slash) and f"*/{subresource}" in self.resources

    def has_name(self, name: str | None) -> bool:
        """Tell whether the rule's `resourceNames` allow `name`; None asks for all objects.

        `*` is not a wildcard in `resourceNames`.
        """
        return not self.resource_names or name in self.resource_names

    def has_path(self, path: str) -> bool:
        """Tell whether the rule's `nonResourceURLs` match `path`; an entry may end with `*`."""
        return any(
            path.startswith(each.rstrip("*")) if each.endswith("*") else path == each
            for each in self.paths
        )

    def to_dict(self) -> dict[str, list[str]]:
        """Return the rule as the JSON object of a PolicyRule."""
        return {field: list(values) for field, values in msgspec.to_builtins(self).items()}


EVERYTHING: Final = (PolicyRule(("*",), ("*",), ("*",)), PolicyRule(("*",), paths=("*",)))
_Field = tuple[Callable[[PolicyRule, Any], bool], Sequence[Any]]


def parse_role_rules(role: dict[str, Any]) -> tuple[PolicyRule, ...]:
    """Return the rules of a Role or ClusterRole."""
    return msgspec.convert(role.get("rules") or (), tuple[PolicyRule, ...])


def uncovered_rules(
    wanted: Sequence[PolicyRule], held: Sequence[PolicyRule]
) -> Iterator[PolicyRule]:
    """Yield rules for exactly the requests that `wanted` allows and `held` does not.

    Several rules may cover one together: "get pods" and "list pods" cover "get, list pods".
    """
    for rule in wanted:
        verb: _Field = (PolicyRule.has_verb, rule.verbs)
        of_resources: list[_Field] = [
            (PolicyRule.has_group, rule.api_groups),
            (PolicyRule.has_resource, rule.resources),
            (PolicyRule.has_name, rule.resource_names or (None,)),
        ]
        for groups, resources, names, verbs in _unmatched_combinations([*of_resources, verb], held):
            yield PolicyRule(verbs, groups, resources, names if rule.resource_names else ())
        for paths, verbs in _unmatched_combinations(
            [(PolicyRule.has_path, rule.paths), verb], held
        ):
            yield PolicyRule(verbs, paths=paths)


def _unmatched_combinations(
    fields: Sequence[_Field], held: Sequence[PolicyRule]
) -> Iterator[list[tuple[Any, ...]]]:
    """Yield the combinations of RBAC rule values in `fields` that no rule in `held` matches.

    A rule with 1,000 groups, resources and verbs fits into a request and has a billion
    combinations. So values that the same held rules match are examined together.
    """
    if not fields:
        if not held:
            yield []
        return
    (matches, values), *rest = fields
    alike: dict[tuple[PolicyRule, ...], list[Any]] = {}
    for value in dict.fromkeys(values):
        alike.setdefault(tuple(rule for rule in held if matches(rule, value)), []).append(value)
    for matching, some in alike.items():
        for gap in _unmatched_combinations(rest, matching):
            yield [tuple(some), *gap]
