"""Type-checks ValidatingAdmissionPolicies against the kinds that they match. Pure.

The findings go to `status.typeChecking` and change nothing about admission. Rules with `*` and
subresources are not checked. Source: kubernetes `pkg/controller/validatingadmissionpolicystatus`.
"""

from collections.abc import Iterator
from typing import Final

from wherry.api import Json
from wherry.api.errors import NotFoundError
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, VALIDATING_ADMISSION_POLICY
from wherry.control.framework import NOTHING, Environment, Index, Patch, Result, Source, own_key
from wherry.kinds.catalogue import BUILT_IN, get_schema
from wherry.kinds.cel.admission import ANYTHING, Compiler
from wherry.kinds.cel.errors import CompileError
from wherry.kinds.cel.types import DYN, CelType, type_of
from wherry.kinds.schema import GVK, gvk_of
from wherry.kinds.schema.definitions import OBJECT_META

_MAX_KINDS: Final = 10


class PolicyStatusController:
    """Type-checks ValidatingAdmissionPolicies, and writes the warnings into their status."""

    name = "validatingadmissionpolicy-status-controller"
    indices: tuple[Index, ...] = ()
    sources = (
        Source(VALIDATING_ADMISSION_POLICY, own_key),
        Source(CUSTOM_RESOURCE_DEFINITION, lambda *_: ()),
    )

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Type-check the policy `key` and write `status.typeChecking`, once per generation."""
        try:
            policy = await env.fetch_object(VALIDATING_ADMISSION_POLICY, key, "")
        except NotFoundError:
            return NOTHING
        meta = policy["metadata"]
        spec = policy["spec"]
        if policy.get("status", {}).get("observedGeneration") == meta["generation"]:
            return NOTHING
        rules = spec["matchConstraints"]["resourceRules"]
        param = spec.get("paramKind", {})
        group, _, version = param.get("apiVersion", "").rpartition("/")
        known = await _cel_types_by_gvk(
            {group, *(g for rule in rules for g in rule["apiGroups"])}, env
        )
        matched = {
            gvk: typ
            for gvk, (plural, typ) in known.items()
            if _rules_match_kind(rules, gvk, plural)
        }
        _, params = known.get((group, version, param.get("kind", "")), ("", DYN))
        status = {
            "observedGeneration": meta["generation"],
            "typeChecking": {
                "expressionWarnings": list(_type_check_warnings(spec, matched, params)) or None
            },
        }
        return Result(
            [Patch(VALIDATING_ADMISSION_POLICY, "", key, {"status": status}, "status", meta["uid"])]
        )


async def _cel_types_by_gvk(groups: set[str], env: Environment) -> dict[GVK, tuple[str, CelType]]:
    """Return the plural and the CEL type of each kind in the API `groups`, keyed by GVK."""
    definitions = get_schema().definitions
    found = {
        gvk_of(kind): (kind.plural, type_of(definitions.definition_for(kind) or {}))
        for kind in BUILT_IN
        if kind.group in groups
    }
    for name in [each.metadata.name for each in env.caches[CUSTOM_RESOURCE_DEFINITION].values()]:
        plural, _, group = name.partition(".")
        if group not in groups:
            continue
        spec = (await env.fetch_object(CUSTOM_RESOURCE_DEFINITION, name, ""))["spec"]
        for version in spec["versions"]:
            schema = version["schema"]["openAPIV3Schema"]
            schema.setdefault("properties", {})["metadata"] = {"$ref": OBJECT_META}
            found[group, version["name"], spec["names"]["kind"]] = (
                plural,
                type_of(schema, resource=True),
            )
    return found


def _rules_match_kind(rules: list[Json], gvk: GVK, plural: str) -> bool:
    group, version, _ = gvk
    return any(
        group in rule["apiGroups"]
        and version in rule["apiVersions"]
        and plural in rule["resources"]
        for rule in rules
    )


def _type_check_warnings(
    spec: Json, matched: dict[GVK, CelType], params: CelType
) -> Iterator[Json]:
    compilers = {gvk: Compiler(spec, matched[gvk], params) for gvk in sorted(matched)[:_MAX_KINDS]}
    for index, validation in enumerate(spec.get("validations", ())):
        for field in filter(validation.get, ("expression", "messageExpression")):
            found = []
            for (group, version, kind), compiler in compilers.items():
                try:
                    compiler.check(validation[field], ANYTHING)
                except CompileError as error:
                    text = str(error).removeprefix("compilation failed: ")
                    found.append(f"{group}/{version}, Kind={kind}: {text}\n")
            if found:
                yield {
                    "fieldRef": f"spec.validations[{index}].{field}",
                    "warning": "\n".join(found),
                }
