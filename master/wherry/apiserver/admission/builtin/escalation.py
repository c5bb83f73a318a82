"""Prevents privilege escalation: a user can grant only the rights that they hold.

The verb `escalate` on a role allows any rules in it, and the verb `bind` allows binding it. No flag
turns this off; upstream has the check in the registry, not in admission. Source: kubernetes
`pkg/registry/rbac/*/policybased`.
"""

from collections.abc import Iterable, Iterator
from itertools import islice, product
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.apiserver import refusal
from wherry.apiserver.access.authentication.tokens import quoted
from wherry.apiserver.access.authorization.authorizer import RBAC_KINDS
from wherry.apiserver.access.authorization.rule import EVERYTHING, Rule, rules_of, uncovered
from wherry.apiserver.admission.chain import Attempt, Operation, Plugin
from wherry.apiserver.admission.view import View
from wherry.apiserver.verbs import Attributes
from wherry.kinds.catalogue import BUILT_IN

_MAX_LINES: Final = 100


class PrivilegeEscalation(Plugin):
    """Refuses roles and bindings that grant more than their writer holds."""

    def handles(self, operation: Operation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to writes of roles and bindings."""
        return kind in RBAC_KINDS and operation is not Operation.DELETE

    async def validate(self, attempt: Attempt, view: View) -> None:
        """Refuse a role or binding that grants more than its writer holds."""
        new, old, request = attempt.object, attempt.old or {}, attempt.request
        if old and _content(new) == _content(old):
            return
        # As in authorization, a create has no name, so no rule with resourceNames applies to it.
        name = "" if request.verb == "create" else new["metadata"]["name"]
        verb, kind = "escalate", request.resource.kind
        if (ref := new.get("roleRef")) is not None:
            kind = kinds.ROLE if ref["kind"] == "Role" else kinds.CLUSTER_ROLE
            verb, name = "bind", ref["name"]
        special = Attributes(verb, kind.group, "*", kind.plural, "", request.namespace, name)
        if view.authorizer.decide(attempt.user, special).allowed:
            return
        role = new if ref is None else await _role(view, kind, request.namespace, name)
        held = view.authorizer.held(attempt.user, request.namespace)
        if lines := sorted(set(islice(_lines(uncovered(rules_of(role), held)), _MAX_LINES))):
            who = f'user "{attempt.user.name}" (groups={quoted(attempt.user.groups)})'
            why = f"{who} is attempting to grant RBAC permissions not currently held:"
            raise attempt.forbidden("\n".join((why, *lines)))
        # An aggregationRule can select any role.
        if "aggregationRule" in new | old and any(uncovered(EVERYTHING, held)):
            why = "must have cluster-admin privileges to use the aggregationRule"
            raise attempt.forbidden(why)


def _content(obj: Object) -> Object:
    """Return a role or binding with only the labels and annotations of its metadata, to compare.

    This leaves out ownerReferences and finalizers, which the garbage collector changes in any role.
    """
    return obj | {"metadata": [obj["metadata"].get(each) for each in ("labels", "annotations")]}


async def _role(view: View, kind: kinds.Kind, namespace: str, name: str) -> Object:
    found = await view.find(BUILT_IN[kind], namespace, name, fresh=True)
    if found is None:
        raise refusal.not_found(BUILT_IN[kind], name)
    role: Object = orjson.loads(found.object)
    return role


def _lines(missing: Iterable[Rule]) -> Iterator[str]:
    """Yield the missing RBAC rules as lines of an error message, one per resource, name and path.

    The format is that of upstream's `CompactString`.
    """
    for rule in missing:
        verbs = f"Verbs:{quoted(rule.verbs[:_MAX_LINES])}"
        fields = {
            "APIGroups": rule.api_groups,
            "Resources": rule.resources,
            "NonResourceURLs": rule.paths,
            "ResourceNames": rule.resource_names,
        }
        columns = [[f"{label}:{quoted([v])}" for v in of] for label, of in fields.items() if of]
        for cells in product(*columns):
            yield f"{{{', '.join((*cells, verbs))}}}"
