"""MutatingAdmissionPolicy: changes objects by ApplyConfigurations and JSON patches from CEL."""

import base64
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import BadRequestError, Cause, ForbiddenError, InvalidError, StatusError
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.policy.dispatch import Denial, PolicyInvocation, PolicyPlugin
from wherry.apiserver.admission.review import admission_request, replace_object
from wherry.apiserver.apply.merge import merge
from wherry.apiserver.apply.merge_strategies import DEDUCED, MergeShape, MergeType, merge_type_of
from wherry.apiserver.apply.type_check import find_schema_errors
from wherry.apiserver.bodies.patch import FailedTestError, copy_json, json_patch
from wherry.kinds.catalogue import BUILT_IN, get_schema, normalize
from wherry.kinds.cel.admission import MUTATIONS
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.custom.structural import whole_floats_to_integers
from wherry.kinds.resource import Resource


class _UndecodableError(Exception):
    """The result of a JSON patch is not an object of its kind.

    The request then fails, whatever the `failurePolicy` is.
    """


class MutatingAdmissionPolicy(PolicyPlugin):
    """Applies the mutations of each matching policy, in order."""

    configured_by = BUILT_IN[kinds.MUTATING_ADMISSION_POLICY_BINDING]

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Run the policies in the order of their names; each sees the changes before it."""
        if attempt.operation is AdmissionOperation.DELETE:
            return
        invocations, denials = await self.select_invocations(attempt, view)
        for invocation in invocations:
            errors = await _apply_policy(invocation, attempt, view)
            if invocation.policy.fails_closed:
                denials += [Denial(invocation.policy, invocation.binding, why) for why in errors]
        if denials:
            causes = [Cause("", f"policy {denial}") for denial in denials]
            kind = attempt.request.resource.kind
            name = attempt.request.name
            raise ForbiddenError(
                causes[0].message, name=name, kind=kind.plural, group=kind.group, causes=causes
            )


async def _apply_policy(
    invocation: PolicyInvocation, attempt: AdmissionAttempt, view: AdmissionView
) -> list[str]:
    """Apply a policy's mutations, and return the errors of those that failed."""
    policy = invocation.policy
    params = invocation.params
    key = ("policy", invocation.binding.name, params["metadata"]["name"] if params else "")
    # Unlike a webhook, a policy with `IfNeeded` also runs again after its own change.
    again = attempt.patched_by_policy and attempt.is_reinvocable(key)
    if not (again or attempt.runs_in_this_round(key)):
        return []
    try:
        asked = await admission_request(attempt, invocation.version, view)
        if not policy.expressions.match_conditions_hold(
            await invocation.build_activation(asked, attempt, view)
        ):
            return []
    except (ExpressionError, StatusError) as error:
        return [str(error)]
    errors = []
    budget = CostBudget()
    for mutation in policy.spec.get("mutations", ()):
        try:
            await _apply_mutation(mutation, invocation, attempt, view, budget)
        except _UndecodableError as error:
            raise status_errors.internal_error(str(error)) from error
        except (ExpressionError, StatusError) as error:
            errors.append(str(error))
        else:
            attempt.patched_by_policy = True
    if policy.spec.get("reinvocationPolicy") == "IfNeeded":
        attempt.record_for_reinvocation(key)
    return errors


async def _apply_mutation(
    mutation: Object,
    invocation: PolicyInvocation,
    attempt: AdmissionAttempt,
    view: AdmissionView,
    budget: CostBudget,
) -> None:
    if mutation.get("patchType") not in MUTATIONS:  # an earlier release did not validate it
        raise ExpressionError(f'unsupported patchType "{mutation.get("patchType", "")}"')
    field, purpose = MUTATIONS[mutation["patchType"]]
    asked = await admission_request(attempt, invocation.version, view)
    activation = await invocation.build_activation(asked, attempt, view)
    text = mutation.get(field, {}).get("expression", "")
    value = _as_json(invocation.policy.expressions.evaluate(text, purpose, activation, budget))
    if field == "jsonPatch":
        changed = _apply_json_patch(asked["object"], value)
        _check_patched_object(asked, changed, invocation.version)
    else:
        changed = _merge_apply_configuration(asked, value, invocation.version)
    if changed != asked["object"]:
        await replace_object(attempt, changed, invocation.version, view)


def _as_json(value: Any) -> Any:
    try:
        raw = orjson.dumps(value, _encode_as_text, orjson.OPT_UTC_Z)
    except orjson.JSONEncodeError as error:
        raise ExpressionError(f"the value of the expression is not JSON: {error}") from error
    return whole_floats_to_integers(orjson.loads(raw))


def _encode_as_text(value: Any) -> str:
    """Write a duration or bytes as protobuf's JSON does."""
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}".rstrip("0").rstrip(".") + "s"
    return base64.b64encode(value).decode()


def _check_patched_object(admission_request: Object, patched: Object, version: Resource) -> None:
    """Fail a JSON patch that gives a built-in kind an unknown field, or a value of a wrong type.

    The field would be dropped, and the object admitted without the policy's change.
    """
    gvk = (
        admission_request["kind"]["group"],
        admission_request["kind"]["version"],
        admission_request["kind"]["kind"],
    )
    if (
        patched == admission_request["object"]
        or version.custom is not None
        or not get_schema().has_definition(gvk)
    ):
        return
    try:
        unknown = normalize(gvk, patched, refuse=lambda _, why: BadRequestError(why.message))[1]
    except BadRequestError as error:
        raise _UndecodableError(error.message) from error
    if unknown:
        # A later release may have written these.
        stored = normalize(gvk, admission_request["object"])[1]
        if added := [each for each in unknown if each not in stored]:
            raise _UndecodableError(f"strict decoding error: {', '.join(added)}")


def _apply_json_patch(obj: Object, operations: Any) -> Object:
    try:
        return json_patch(obj, operations)
    except FailedTestError:
        return obj
    except InvalidError as error:
        raise ExpressionError(
            "JSON Patch: an operation is unknown, or its path is missing"
        ) from error


def _merge_apply_configuration(
    admission_request: Object, configuration: Any, version: Resource
) -> Object:
    gvk = (
        admission_request["kind"]["group"],
        admission_request["kind"]["version"],
        admission_request["kind"]["kind"],
    )
    custom = version.custom if gvk[2] == version.kind.kind else None  # not for its Scale
    if not isinstance(configuration, dict):
        raise ExpressionError("invalid ApplyConfiguration: the value is not an Object")
    if _has_null(configuration):
        raise ExpressionError(
            "invalid ApplyConfiguration: a value is null; remove a field with a JSONPatch"
        )
    if wrong := find_schema_errors(configuration, gvk, custom):
        raise ExpressionError(
            "error applying patch: failed to convert patch object to typed object: "
            f"{', '.join(wrong)}"
        )
    typ = merge_type_of(gvk, custom)
    if atomic := ", ".join(_atomic_field_paths(configuration, typ, "")):
        raise ExpressionError(
            "error applying patch: invalid ApplyConfiguration: "
            f"may not mutate atomic arrays, maps or structs: {atomic}"
        )
    merged: Object = merge(copy_json(admission_request["object"]), configuration, typ)
    if custom is None and get_schema().has_definition(gvk):  # to a merge, 1.5 fits an integer
        problem = "unable to convert unstructured object to {}/{}, Kind={}: ".format(*gvk)
        normalize(
            gvk,
            merged,
            refuse=lambda _, why: BadRequestError(problem + (why.converted or why.message)),
        )
    return merged


def _has_null(value: Any) -> bool:
    if isinstance(value, dict):
        return any(map(_has_null, value.values()))
    return any(map(_has_null, value)) if isinstance(value, list) else value is None


def _atomic_field_paths(value: Any, typ: MergeType, path: str) -> Iterator[str]:
    """Yield the paths of the atomic lists, maps and structs in an ApplyConfiguration.

    Merging such a value would silently replace the object's own value as a whole.
    """
    if isinstance(value, dict | list) and typ.shape is MergeShape.LEAF:
        yield path
    elif isinstance(value, dict) and typ.shape is MergeShape.STRUCT:
        for name, item in value.items():
            yield from _atomic_field_paths(item, typ.child_type(name) or DEDUCED, f"{path}.{name}")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _atomic_field_paths(item, typ.element or DEDUCED, f"{path}[{index}]")
