"""Finds the policies that run for a request: each once for every binding and parameter."""

from dataclasses import dataclass
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import StatusError
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, DynamicPlugin
from wherry.apiserver.admission.expressions import build_activation, expressions_for_spec
from wherry.apiserver.admission.matching import RequestMatcher
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.policy import params
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.cel.program import Activation
from wherry.kinds.resource import Resource

_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]


class AdmissionPolicy:
    """A parsed ValidatingAdmissionPolicy or MutatingAdmissionPolicy."""

    def __init__(self, obj: Object) -> None:
        self.name: str = obj["metadata"]["name"]
        self.spec: Object = obj["spec"]
        constraints = self.spec.get("matchConstraints", {})
        self.matcher = RequestMatcher(constraints, constraints.get("resourceRules", ()))
        self.expressions = expressions_for_spec(self.spec)
        self.fails_closed: bool = self.spec.get("failurePolicy") != "Ignore"


class PolicyBinding:
    """A parsed ValidatingAdmissionPolicyBinding or MutatingAdmissionPolicyBinding.

    Without `resourceRules` a binding matches the same resources as its policy.
    """

    def __init__(self, obj: Object) -> None:
        self.name: str = obj["metadata"]["name"]
        self.spec: Object = obj["spec"]
        resources = self.spec.get("matchResources", {})
        self.matcher = RequestMatcher(resources, resources.get("resourceRules") or None)


@dataclass(frozen=True, slots=True)
class Denial:
    """An admission policy's refusal of a request: policy, binding, message and Status reason."""

    policy: AdmissionPolicy
    binding: PolicyBinding | None
    message: str
    reason: str = "Invalid"

    def __str__(self) -> str:
        binding = f" with binding '{self.binding.name}'" if self.binding else ""
        return f"'{self.policy.name}'{binding} denied request: {self.message}"


@dataclass(frozen=True, slots=True)
class PolicyInvocation:
    """One run of an admission policy, for one binding and one parameter object.

    The policy sees the request's objects in the API version `version`.
    """

    policy: AdmissionPolicy
    binding: PolicyBinding
    params: Object | None
    version: Resource

    async def build_activation(
        self, admission_request: Object, attempt: AdmissionAttempt, view: AdmissionView
    ) -> Activation:
        """Return the CEL variables for the policy, with `params` and `namespaceObject`."""
        name = attempt.request.namespace
        found = await view.find(_NAMESPACE, "", name) if name else None
        namespace = orjson.loads(found.object) if found else None
        return build_activation(
            admission_request, attempt, view, params=self.params, namespaceObject=namespace
        )


class PolicyPlugin(DynamicPlugin):
    """The base of the validating and mutating admission policy plugins.

    `configured_by` is the resource of the policy bindings.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to every kind but admission policies and their bindings.

        Webhook configurations are subject to policies.
        """
        return kind not in params.KINDS

    async def select_invocations(
        self, attempt: AdmissionAttempt, view: AdmissionView
    ) -> tuple[list[PolicyInvocation], list[Denial]]:
        """Return the policy runs for a request, and denials for misconfigured policies.

        A misconfigured policy denies only if its `failurePolicy` is Fail.
        """
        bound: dict[str, list[PolicyBinding]] = {}
        for binding in view.list_parsed(self.configured_by, PolicyBinding):
            bound.setdefault(binding.spec["policyName"], []).append(binding)
        invocations: list[PolicyInvocation] = []
        denials: list[Denial] = []
        for policy in view.list_parsed(
            BUILT_IN[params.POLICY_OF[self.configured_by.kind]], AdmissionPolicy
        ):
            if policy.name in bound:
                invocations += await _policy_invocations(
                    policy, bound[policy.name], attempt, view, denials
                )
        return invocations, [denial for denial in denials if denial.policy.fails_closed]


async def _policy_invocations(
    policy: AdmissionPolicy,
    bindings: list[PolicyBinding],
    attempt: AdmissionAttempt,
    view: AdmissionView,
    denials: list[Denial],
) -> list[PolicyInvocation]:
    try:
        version = await policy.matcher.match(attempt, view)
        if version is None:
            return []
        row = params.param_resource(policy.spec, view)
    except StatusError as error:
        denials.append(Denial(policy, None, f"failed to configure policy: {error}"))
        return []
    found: list[PolicyInvocation] = []
    for binding in bindings:
        try:
            if await binding.matcher.match(attempt, view):
                ref = binding.spec.get("paramRef")
                values = await params.collect_params(row, ref, attempt.request.namespace, view)
                found += [PolicyInvocation(policy, binding, value, version) for value in values]
        except StatusError as error:
            denials.append(Denial(policy, binding, f"failed to configure binding: {error}"))
    return found
