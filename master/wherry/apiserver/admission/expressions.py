"""Evaluates the CEL expressions of a policy or webhook for one request."""

from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property, lru_cache, partial
from typing import Any

import orjson

from wherry.api import Object
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.cel.admission import CONDITION, Compiler, ExpressionPurpose
from wherry.kinds.cel.cost import PER_MATCH, CostBudget
from wherry.kinds.cel.errors import BudgetError, CompileError, ExpressionError
from wherry.kinds.cel.json_conversion import encode_json
from wherry.kinds.cel.library.authorizer import AuthorizationCheck
from wherry.kinds.cel.library.function_overload import OpaqueValue
from wherry.kinds.cel.program import Activation, Program


class CelExpressions:
    """The CEL expressions of one admission policy or webhook, each compiled at first use."""

    def __init__(self, spec: Object) -> None:
        self._spec = spec
        self._programs: dict[tuple[str, ExpressionPurpose], Program] = {}

    @cached_property
    def _compiler(self) -> Compiler:
        return Compiler(self._spec)

    def evaluate(
        self, text: str, purpose: ExpressionPurpose, activation: Activation, budget: CostBudget
    ) -> Any:
        """Return the value of the CEL expression `text`.

        Raises:
            ExpressionError: the expression fails, or does not compile (an old release stored it).
        """
        try:
            if (text, purpose) not in self._programs:
                self._programs[text, purpose] = self._compiler.compile(text, purpose)
            return self._programs[text, purpose].evaluate(activation, budget)
        except BudgetError:
            raise
        except CompileError as error:
            raise ExpressionError(f"compilation error: {error}") from error
        except ExpressionError as error:
            raise ExpressionError(f"expression '{text}' resulted in error: {error}") from error

    def match_conditions_hold(self, activation: Activation) -> bool:
        """Tell whether all `matchConditions` are true.

        Raises:
            ExpressionError: a condition fails to evaluate, and no other condition is false.
        """
        budget = CostBudget(PER_MATCH)
        errors = []
        for condition in self._spec.get("matchConditions", ()):
            try:
                text = condition.get("expression", "")
                if self.evaluate(text, CONDITION, activation, budget) is False:
                    return False
            except ExpressionError as error:
                errors.append(str(error))
        if errors:
            raise ExpressionError(errors[0] if len(errors) == 1 else f"[{', '.join(errors)}]")
        return True


def expressions_for_spec(spec: Object) -> CelExpressions:
    """Return the `CelExpressions` of a policy or webhook spec, cached so that CEL compiles once."""
    return _cached_expressions(orjson.dumps(spec))


@lru_cache(maxsize=512)
def _cached_expressions(spec: bytes) -> CelExpressions:
    return CelExpressions(orjson.loads(spec))


def build_activation(
    admission_request: Object, attempt: AdmissionAttempt, view: AdmissionView, **more: Object | None
) -> Activation:
    """Return the CEL variables for the AdmissionRequest `admission_request`.

    `more` holds the variables `params` and `namespaceObject`.
    """
    rest = dict(admission_request)
    objects = {name: rest.pop(name) for name in ("object", "oldObject")}
    values = encode_json({"request": rest, "namespaceObject": None, **objects, **more})
    anything = AuthorizationCheck(partial(_authorize_cel_check, attempt.user, view))
    this = replace(
        anything,
        group=admission_request["requestResource"]["group"],
        resource=admission_request["requestResource"]["resource"],
        subresource=admission_request.get("subResource", ""),
        namespace=admission_request.get("namespace", ""),
        name=admission_request.get("name", ""),
    )
    values["authorizer"] = OpaqueValue("Authorizer", anything)
    values["authorizer.requestResource"] = OpaqueValue("ResourceCheck", this)
    return Activation(values)


def _authorize_cel_check(
    user: User, view: AdmissionView, check: AuthorizationCheck, verb: str
) -> tuple[bool, str]:
    if check.account is not None:
        namespace, name = check.account
        groups = ("system:serviceaccounts", f"system:serviceaccounts:{namespace}")
        user = User(f"system:serviceaccount:{namespace}:{name}", groups)
    attributes = RequestAttributes(
        verb,
        group=check.group,
        resource=check.resource,
        subresource=check.subresource,
        namespace=check.namespace,
        name=check.name,
        path=check.path,
        fields=check.field_selector,
    )
    decision = view.authorizer.authorize(user, attributes)
    return decision.allowed, decision.reason


def match_conditions(
    conditions: Sequence[Object],
    admission_request: Object,
    attempt: AdmissionAttempt,
    view: AdmissionView,
) -> bool:
    """Tell whether a webhook's `matchConditions` are all true; may raise `ExpressionError`."""
    if not conditions:
        return True
    expressions = expressions_for_spec({"matchConditions": conditions})
    return expressions.match_conditions_hold(build_activation(admission_request, attempt, view))
