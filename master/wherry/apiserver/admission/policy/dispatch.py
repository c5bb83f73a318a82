"""Finds the policies that run for a request: each once for every binding and parameter."""

from dataclasses import dataclass
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import StatusError
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import Attempt, DynamicPlugin, Operation
from wherry.apiserver.admission.expressions import activation_of, expressions_of
from wherry.apiserver.admission.matching import Matcher
from wherry.apiserver.admission.policy import params
from wherry.apiserver.admission.view import View
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.cel.program import Activation
from wherry.kinds.resource import Resource

_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]


class Policy:
    """A parsed ValidatingAdmissionPolicy or MutatingAdmissionPolicy."""

    def __init__(self, obj: Object) -> None:
        self.name: str = obj["metadata"]["name"]
        self.spec: Object = obj["spec"]
        constraints = self.spec.get("matchConstraints", {})
        self.matcher = Matcher(constraints, constraints.get("resourceRules", ()))
        self.expressions = expressions_of(self.spec)
        self.fails_closed: bool = self.spec.get("failurePolicy") != "Ignore"


class Binding:
    """A parsed ValidatingAdmissionPolicyBinding or MutatingAdmissionPolicyBinding.

    Without `resourceRules` a binding matches the same resources as its policy.
    """

    def __init__(self, obj: Object) -> None:
        self.name: str = obj["metadata"]["name"]
        self.spec: Object = obj["spec"]
        resources = self.spec.get("matchResources", {})
        self.matcher = Matcher(resources, resources.get("resourceRules") or None)


@dataclass(frozen=True, slots=True)
class Denial:
    """An admission policy's refusal of a request: policy, binding, message and Status reason."""

    policy: Policy
    binding: Binding | None
    message: str
    reason: str = "Invalid"

    def __str__(self) -> str:
        binding = f" with binding '{self.binding.name}'" if self.binding else ""
        return f"'{self.policy.name}'{binding} denied request: {self.message}"


@dataclass(frozen=True, slots=True)
class Invocation:
    """One run of an admission policy, for one binding and one parameter object.

    The policy sees the request's objects in the API version `version`.
    """

    policy: Policy
    binding: Binding
    params: Object | None
    version: Resource

    async def activation(self, asked: Object, attempt: Attempt, view: View) -> Activation:
        """Return the CEL variables for the policy, with `params` and `namespaceObject`."""
        name = attempt.request.namespace
        found = await view.find(_NAMESPACE, "", name) if name else None
        namespace = orjson.loads(found.object) if found else None
        return activation_of(asked, attempt, view, params=self.params, namespaceObject=namespace)


class PolicyPlugin(DynamicPlugin):
    """The base of the validating and mutating admission policy plugins.

    `configured_by` is the resource of the policy bindings.
    """

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Apply to every kind but admission policies and their bindings.

        Webhook configurations are subject to policies.
        """
        return kind not in params.KINDS

    async def select(self, attempt: Attempt, view: View) -> tuple[list[Invocation], list[Denial]]:
        """Return the policy runs for a request, and denials for misconfigured policies.

        A misconfigured policy denies only if its `failurePolicy` is Fail.
        """
        bound: dict[str, list[Binding]] = {}
        for binding in view.parsed(self.configured_by, Binding):
            bound.setdefault(binding.spec["policyName"], []).append(binding)
        invocations: list[Invocation] = []
        denials: list[Denial] = []
        for policy in view.parsed(BUILT_IN[params.POLICY_OF[self.configured_by.kind]], Policy):
            if policy.name in bound:
                invocations += await _invocations(
                    policy, bound[policy.name], attempt, view, denials
                )
        return invocations, [denial for denial in denials if denial.policy.fails_closed]


async def _invocations(
    policy: Policy, bindings: list[Binding], attempt: Attempt, view: View, denials: list[Denial]
) -> list[Invocation]:
    try:
        version = await policy.matcher.match(attempt, view)
        if version is None:
            return []
        row = params.resource_of(policy.spec, view)
    except StatusError as error:
        denials.append(Denial(policy, None, f"failed to configure policy: {error}"))
        return []
    found: list[Invocation] = []
    for binding in bindings:
        try:
            if await binding.matcher.match(attempt, view):
                ref = binding.spec.get("paramRef")
                values = await params.collect(row, ref, attempt.request.namespace, view)
                found += [Invocation(policy, binding, value, version) for value in values]
        except StatusError as error:
            denials.append(Denial(policy, binding, f"failed to configure binding: {error}"))
    return found
