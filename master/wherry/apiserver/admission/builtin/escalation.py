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
from wherry.apiserver import status_errors
from wherry.apiserver.access.authentication.tokens import format_go_strings
from wherry.apiserver.access.authorization.authorizer import RBAC_KINDS
from wherry.apiserver.access.authorization.rule import (
    EVERYTHING,
    PolicyRule,
    parse_role_rules,
    uncovered_rules,
)
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import ApiRequest, RequestAttributes
from wherry.kinds.catalogue import BUILT_IN

_MAX_LINES: Final = 100


class PrivilegeEscalation(AdmissionPlugin):
    """Refuses roles and bindings that grant more than their writer holds."""

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to writes of roles and bindings."""
        return kind in RBAC_KINDS and operation is not AdmissionOperation.DELETE

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a role or binding that grants more than its writer holds."""
        new = attempt.object
        old = attempt.old or {}
        request = attempt.request
        if old and _comparable_content(new) == _comparable_content(old):
            return
        # As in authorization, a create has no name, so no rule with resourceNames applies to it.
        name = "" if request.verb == "create" else new["metadata"]["name"]
        verb = "escalate"
        kind = request.resource.kind
        if (ref := new.get("roleRef")) is not None:
            kind = kinds.ROLE if ref["kind"] == "Role" else kinds.CLUSTER_ROLE
            verb = "bind"
            name = ref["name"]
        special = RequestAttributes(verb, kind.group, "*", kind.plural, "", request.namespace, name)
        if view.authorizer.authorize(attempt.user, special).allowed:
            return
        role = new if ref is None else await _get_role(view, kind, request, name)
        held = view.authorizer.rbac_rules_held(attempt.user, request.namespace)
        if lines := sorted(
            set(
                islice(
                    _missing_rule_lines(uncovered_rules(parse_role_rules(role), held)), _MAX_LINES
                )
            )
        ):
            who = f'user "{attempt.user.name}" (groups={format_go_strings(attempt.user.groups)})'
            why = f"{who} is attempting to grant RBAC permissions not currently held:"
            raise attempt.forbidden_error("\n".join((why, *lines)))
        # An aggregationRule can select any role.
        if "aggregationRule" in new | old and any(uncovered_rules(EVERYTHING, held)):
            why = "must have cluster-admin privileges to use the aggregationRule"
            raise attempt.forbidden_error(why)


def _comparable_content(obj: Object) -> Object:
    """Return a role or binding with only the labels and annotations of its metadata, to compare.

    This leaves out ownerReferences and finalizers, which the garbage collector changes in any role.
    """
    return obj | {"metadata": [obj["metadata"].get(each) for each in ("labels", "annotations")]}


async def _get_role(
    view: AdmissionView, kind: kinds.Kind, request: ApiRequest, name: str
) -> Object:
    """Read a binding's role.

    As in Kubernetes, the 404 has the binding's resource and the role's name.
    """
    found = await view.find(BUILT_IN[kind], request.namespace, name, fresh=True)
    if found is None:
        raise status_errors.not_found(request.resource, name)
    role: Object = orjson.loads(found.object)
    return role


def _missing_rule_lines(missing: Iterable[PolicyRule]) -> Iterator[str]:
    """Yield the missing RBAC rules as lines of an error message, one per resource, name and path.

    The format is that of upstream's `CompactString`.
    """
    for rule in missing:
        verbs = f"Verbs:{format_go_strings(rule.verbs[:_MAX_LINES])}"
        fields = {
            "APIGroups": rule.api_groups,
            "Resources": rule.resources,
            "NonResourceURLs": rule.paths,
            "ResourceNames": rule.resource_names,
        }
        columns = [
            [f"{label}:{format_go_strings([v])}" for v in of] for label, of in fields.items() if of
        ]
        for cells in product(*columns):
            yield f"{{{', '.join((*cells, verbs))}}}"
