"""The parameters of admission policies: the objects that `paramKind` and `paramRef` name."""

from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import BadRequestError
from wherry.api.kinds import Kind
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import RequestAttributes
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields
from wherry.kinds.rules.selector import compile_selector

POLICY_OF: Final = {
    kinds.MUTATING_ADMISSION_POLICY_BINDING: kinds.MUTATING_ADMISSION_POLICY,
    kinds.VALIDATING_ADMISSION_POLICY_BINDING: kinds.VALIDATING_ADMISSION_POLICY,
}
KINDS: Final = frozenset({*POLICY_OF, *POLICY_OF.values()})


def _find_watchable_resource(param_kind: Object, view: AdmissionView) -> Resource | None:
    row = view.catalogue.find_by_api_kind(param_kind["apiVersion"], param_kind["kind"])
    return row if row is not None and "watch" in row.verbs else None


def param_resource(policy: Object, view: AdmissionView) -> Resource | None:
    """Return the resource that a policy's `paramKind` names, None if the policy has none.

    Raises:
        BadRequestError: the kind is not served.
    """
    named = policy.get("paramKind")
    row = _find_watchable_resource(named, view) if named else None
    if named and row is None:
        address = f"{named['apiVersion']}, Kind={named['kind']}"
        raise BadRequestError(f"failed to find resource referenced by paramKind: '{address}'")
    return row


async def collect_params(
    row: Resource | None, ref: Object | None, namespace: str, view: AdmissionView
) -> list[Object | None]:
    """Return the objects that the `paramRef` `ref` selects, one for each run of the policy.

    `row` is the resource of the `paramKind`, and `namespace` is the request's. The result is [None]
    if the policy takes no parameters.

    Raises:
        StatusError: `ref` does not fit the resource's scope, or selects nothing while its
            `parameterNotFoundAction` is Deny.
    """
    if row is None or ref is None:
        return [None]
    namespace = ref.get("namespace") or (namespace if row.kind.namespaced else "")
    if row.kind.namespaced and not namespace:
        raise BadRequestError(
            "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources"
        )
    if namespace and not row.kind.namespaced:
        raise BadRequestError(
            "paramRef.namespace must not be provided for a cluster-scoped `paramKind`"
        )
    stored = view.catalogue.resource_for(row.stored_as) if row.stored_as else row
    if ref.get("name"):
        found = await view.find(stored, namespace, ref["name"])
        entries = [] if found is None else [found]
    else:
        selector = compile_selector(ref.get("selector", {}))
        entries = [
            e
            for e in view.list_in_namespace(stored, namespace)
            if selector.matches(e.index.metadata.labels)
        ]
    if not entries and ref.get("parameterNotFoundAction") == "Deny":
        raise BadRequestError(
            "no params found for policy binding with `Deny` parameterNotFoundAction"
        )
    return [*await view.decode_in_version(row, entries)]


class ParamAccess(AdmissionPlugin):
    """Requires that the author of an admission policy or binding can read its parameters.

    Otherwise a `messageExpression` would show them any Secret.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to writes of policies and bindings."""
        return kind in KINDS and operation is not AdmissionOperation.DELETE and not subresource

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a new or changed `paramKind` or `paramRef` whose objects the user cannot read."""
        resource = attempt.request.resource
        spec = attempt.object["spec"]
        old = (attempt.old or {}).get("spec", {})
        field = "paramRef" if resource.kind in POLICY_OF else "paramKind"
        if field not in spec or all(spec.get(f) == old.get(f) for f in (field, "policyName")):
            return
        if field == "paramKind":
            named = spec[field]
            verb = "get"
            namespace = ""
            name = ""
            what = (
                f"all objects of the referenced paramKind (kind={named['kind']}, "
                f"apiVersion={named['apiVersion']})"
            )
        else:
            policies = BUILT_IN[POLICY_OF[resource.kind]]
            policy = await view.find(policies, "", spec["policyName"], fresh=True)
            named = orjson.loads(policy.object)["spec"].get("paramKind") if policy else None
            namespace = spec[field].get("namespace", "")
            name = spec[field].get("name", "")
            verb = "get" if name else "list"
            what = (
                "the object referenced by paramRef"
                if named
                else "all groups, versions and resources"
            )
        row = _find_watchable_resource(named, view) if named else None
        group = named["apiVersion"].rpartition("/")[0] if named else "*"
        reading = RequestAttributes(
            verb, group, "*", row.kind.plural if row else "*", "", namespace, name
        )
        if not view.authorizer.authorize(attempt.user, reading).allowed:
            why = f'user {attempt.user.name} must have "{verb}" permission on {what}'
            raise status_errors.invalid(
                resource, attempt.request.name, [fields.forbidden(f"spec.{field}", why)]
            )
