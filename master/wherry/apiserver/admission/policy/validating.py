"""ValidatingAdmissionPolicy: denies, warns of or audits requests that fail a CEL expression."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import Cause, StatusError, error_from_status
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.policy.dispatch import Denial, PolicyInvocation, PolicyPlugin
from wherry.apiserver.admission.review import admission_request
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.cel.admission import ANNOTATION, MESSAGE, VALIDATION, ExpressionPurpose
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.cel.message import as_message
from wherry.kinds.cel.program import Activation

_FAILURES: Final = "validation.policy.admission.k8s.io/validation_failure"
_LONGEST_ANNOTATION: Final = 10 * 1024


@dataclass(slots=True)
class _PolicyResults:
    """The results of all policies for one request."""

    denials: list[Denial]
    warnings: list[str] = field(default_factory=list)
    audited: list[Object] = field(default_factory=list)
    annotations: dict[str, list[str]] = field(default_factory=dict)


class ValidatingAdmissionPolicy(PolicyPlugin):
    """Evaluates the validations of each matching policy."""

    configured_by = BUILT_IN[kinds.VALIDATING_ADMISSION_POLICY_BINDING]

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Run every matching policy, so that each can warn and audit; raise the first denial."""
        invocations, denials = await self.select_invocations(attempt, view)
        outcome = _PolicyResults(denials)
        for invocation in invocations:
            try:
                asked = await admission_request(attempt, invocation.version, view)
            except StatusError as error:
                if invocation.policy.fails_closed:
                    why = f"failed to configure binding: failed to convert object version: {error}"
                    denials.append(Denial(invocation.policy, invocation.binding, why))
            else:
                _PolicyEvaluation(
                    invocation, await invocation.build_activation(asked, attempt, view), outcome
                ).run()
        for warning in outcome.warnings:
            attempt.request.add_advisory_warning(warning)
        for key, values in outcome.annotations.items():
            attempt.request.add_audit_annotation(key, ", ".join(dict.fromkeys(values)))
        if outcome.audited:
            attempt.request.add_audit_annotation(_FAILURES, orjson.dumps(outcome.audited).decode())
        if denials:
            raise _denial_error(attempt, denials[0])


def _denial_error(attempt: AdmissionAttempt, denial: Denial) -> StatusError:
    """Return the API error for a policy's denial.

    As in Kubernetes, the message says "is forbidden" whatever the denial's `reason`.
    """
    message = f"ValidatingAdmissionPolicy {denial}"
    error = attempt.forbidden_error(message)
    error.causes = (Cause("", message),)
    return error_from_status(error.to_status() | {"reason": denial.reason})


class _PolicyEvaluation:
    """Evaluates a ValidatingAdmissionPolicy for one binding and parameter.

    It adds what it finds to the given `_PolicyResults`.
    """

    def __init__(
        self, invocation: PolicyInvocation, activation: Activation, outcome: _PolicyResults
    ) -> None:
        self._policy = invocation.policy
        self._binding = invocation.binding
        self._activation = activation
        self._outcome = outcome
        self._budget = CostBudget()

    def run(self) -> None:
        try:
            if not self._policy.expressions.match_conditions_hold(self._activation):
                return
        except ExpressionError as error:
            self._record_evaluation_error(0, error)
            return
        for index, validation in enumerate(self._policy.spec.get("validations", ())):
            try:
                if self._evaluate_expression(validation["expression"], VALIDATION) is not True:
                    self._record_failure(
                        index,
                        self._failure_message(validation),
                        validation.get("reason", "Invalid"),
                    )
            except ExpressionError as error:
                self._record_evaluation_error(index, error)
        for annotation in self._policy.spec.get("auditAnnotations", ()):
            self._add_audit_annotation(annotation)

    def _evaluate_expression(self, text: str, purpose: ExpressionPurpose) -> Any:
        return self._policy.expressions.evaluate(text, purpose, self._activation, self._budget)

    def _failure_message(self, validation: Object) -> str:
        computed = ""
        if text := validation.get("messageExpression"):
            with suppress(ExpressionError):
                computed = as_message(self._evaluate_expression(text, MESSAGE))
        written: str = validation.get("message", "").strip()
        return computed or written or f"failed expression: {validation['expression'].strip()}"

    def _record_evaluation_error(self, index: int, error: ExpressionError) -> None:
        if self._policy.fails_closed:
            self._record_failure(index, str(error), "Invalid")

    def _record_failure(self, index: int, message: str, reason: str) -> None:
        policy = self._policy
        binding = self._binding
        actions = binding.spec.get("validationActions", ())
        if "Deny" in actions:
            self._outcome.denials.append(Denial(policy, binding, message, reason))
        if "Warn" in actions:
            self._outcome.warnings.append(
                f"Validation failed for ValidatingAdmissionPolicy '{policy.name}' "
                f"with binding '{binding.name}': {message}"
            )
        if "Audit" in actions:
            entry = {"message": message, "policy": policy.name, "binding": binding.name}
            self._outcome.audited.append(
                entry | {"expressionIndex": index, "validationActions": actions}
            )

    def _add_audit_annotation(self, annotation: Object) -> None:
        try:
            value = self._evaluate_expression(annotation["valueExpression"], ANNOTATION)
        except ExpressionError as error:
            if self._policy.fails_closed:
                self._outcome.denials.append(Denial(self._policy, self._binding, str(error)))
            return
        if isinstance(value, str) and value.strip():
            values = self._outcome.annotations.setdefault(
                f"{self._policy.name}/{annotation['key']}", []
            )
            values.append(value.strip()[:_LONGEST_ANNOTATION])
