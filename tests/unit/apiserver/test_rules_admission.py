"""Webhooks, admission policies and role bindings: upstream's rules as cases."""

from typing import Any

import pytest

from support.objects.strategy_cases import created, refused, status_refused
from wherry.api.kinds import API_SERVICE
from wherry.kinds.catalogue import BUILT_IN

A = "admissionregistration.k8s.io/v1"
HOOKS = f"{A}/ValidatingWebhookConfiguration"
MUTATING = f"{A}/MutatingWebhookConfiguration"
POLICY = f"{A}/ValidatingAdmissionPolicy"
BINDING = f"{A}/ValidatingAdmissionPolicyBinding"
RULE = {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}
FORM = "; desired format: https://host[/path]"
OTHERS = "if '*' is present, must not specify other"


def hook(**fields: Any) -> dict[str, Any]:
    each = {
        "name": "a.b.c",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": "https://host/path"},
        **fields,
    }
    return {"webhooks": [{k: v for k, v in each.items() if v is not None}]}


def rule(**fields: Any) -> dict[str, Any]:
    return hook(rules=[RULE | fields])


def service(**fields: Any) -> dict[str, Any]:
    return hook(clientConfig={"service": {"name": "s", "namespace": "n", **fields}})


def url(text: str) -> dict[str, Any]:
    return hook(clientConfig={"url": text})


W = "webhooks[0]"
R = "webhooks[0].rules[0]"
URL = f"{W}.clientConfig.url"
PATH = f"{W}.clientConfig.service.path"


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        (hook(), []),
        (hook(name=""), [f"{W}.name: Required value"]),
        (
            hook(name="a.b"),
            [
                f'{W}.name: Invalid value: "a.b": should be a domain with at least three segments '
                "separated by dots"
            ],
        ),
        (
            hook(admissionReviewVersions=None),
            [f"{W}.admissionReviewVersions: Required value: must specify one of v1, v1beta1"],
        ),
        (
            hook(admissionReviewVersions=["v2"]),
            [
                f'{W}.admissionReviewVersions: Invalid value: ["v2"]: '
                "must include at least one of v1, "
                "v1beta1"
            ],
        ),
        (
            hook(admissionReviewVersions=["v1", "v1"]),
            [f'{W}.admissionReviewVersions[1]: Invalid value: "v1": duplicate version'],
        ),
        (
            hook(sideEffects=None),
            [f"{W}.sideEffects: Required value: must specify one of None, NoneOnDryRun"],
        ),
        (
            hook(sideEffects="Some"),
            [
                (
                    f'{W}.sideEffects: Unsupported value: "Some": supported values: '
                    '"None", "NoneOnDryRun"'
                )
            ],
        ),
        (
            hook(failurePolicy="Cry", matchPolicy="Near", timeoutSeconds=31),
            [
                f'{W}.failurePolicy: Unsupported value: "Cry": supported values: "Fail", "Ignore"',
                (
                    f'{W}.matchPolicy: Unsupported value: "Near": supported values: '
                    '"Equivalent", "Exact"'
                ),
                f"{W}.timeoutSeconds: Invalid value: 31: "
                "the timeout value must be between 1 and 30 seconds",
            ],
        ),
        (
            hook(clientConfig={}),
            [f"{W}.clientConfig: Required value: exactly one of url or service is required"],
        ),
        (
            url("http://u:p@h/x?q#f"),
            [
                f"{URL}: Invalid value: \"http\": 'https' is the only allowed URL scheme{FORM}",
                f'{URL}: Invalid value: "u:p": user information is not permitted in the URL',
                f'{URL}: Invalid value: "f": fragments are not permitted in the URL',
                f'{URL}: Invalid value: "q": query parameters are not permitted in the URL',
            ],
        ),
        (url("https:///x"), [f'{URL}: Invalid value: "": host must be specified{FORM}']),
        (service(), []),
        (service(path="/a/b/"), []),
        (
            service(name="", port=0),
            [
                f"{W}.clientConfig.service.name: Required value: service name is required",
                f"{W}.clientConfig.service.port: Invalid value: 0: port is not valid: "
                "must be between 1 and 65535, inclusive",
            ],
        ),
        (service(path="a"), [f"{PATH}: Invalid value: \"a\": must start with a '/'"]),
        (service(path="//"), [f'{PATH}: Invalid value: "//": segment[0] may not be empty']),
        (service(path="/a//b"), [f'{PATH}: Invalid value: "/a//b": segment[1] may not be empty']),
        (
            rule(operations=["CREATE", "*"]),
            [f'{R}.operations: Invalid value: ["CREATE","*"]: {OTHERS} operations'],
        ),
        (
            rule(operations=["GET"]),
            [
                f'{R}.operations[0]: Unsupported value: "GET": supported values: "*", "CONNECT", '
                '"CREATE", "DELETE", "UPDATE"'
            ],
        ),
        (
            rule(apiGroups=[], apiVersions=[""]),
            [f"{R}.apiGroups: Required value", f"{R}.apiVersions[0]: Required value"],
        ),
        (
            rule(resources=["pods/*", "pods/log"]),
            [
                f'{R}.resources[1]: Invalid value: "pods/log": '
                "if 'pods/*' is present, must not specify pods/log"
            ],
        ),
        (
            rule(resources=["*/scale", "pods/scale"]),
            [
                f'{R}.resources[1]: Invalid value: "pods/scale": '
                "if '*/scale' is present, must not specify pods/scale"
            ],
        ),
        (
            rule(resources=["*/*", "pods"]),
            [
                f'{R}.resources: Invalid value: ["*/*","pods"]: '
                "if '*/*' is present, must not specify "
                "other resources"
            ],
        ),
        (
            rule(resources=["*", "pods"]),
            [
                (
                    f'{R}.resources: Invalid value: ["*","pods"]: '
                    f"{OTHERS} resources without subresources"
                )
            ],
        ),
        (rule(resources=["*", "pods/log"], scope="*"), []),
        (
            rule(resources=[""], scope="World"),
            [
                f"{R}.resources[0]: Required value",
                (
                    f'{R}.scope: Unsupported value: "World": supported values: '
                    '"*", "Cluster", "Namespaced"'
                ),
            ],
        ),
        (
            hook(matchConditions=[{"name": "a", "expression": "true"}] * 2),
            [f'{W}.matchConditions[1].name: Duplicate value: "a"'],
        ),
        (
            hook(matchConditions=[{"expression": " "}]),
            [
                f"{W}.matchConditions[0].expression: Required value",
                f"{W}.matchConditions[0].name: Required value",
            ],
        ),
        (
            hook(matchConditions=[{"name": f"a{n}", "expression": "true"} for n in range(65)]),
            [f"{W}.matchConditions: Too many: 65: must have at most 64 items"],
        ),
    ],
)
def test_webhook_configurations_are_validated(
    manifest: dict[str, Any], expected: list[str]
) -> None:
    assert refused(HOOKS, manifest) == expected
    assert refused(MUTATING, manifest) == expected


def test_bad_reinvocation_policy_and_duplicate_webhook_names_are_rejected() -> None:
    assert refused(MUTATING, hook(reinvocationPolicy="Often")) == [
        f'{W}.reinvocationPolicy: Unsupported value: "Often": supported values: "IfNeeded", "Never"'
    ]
    twice = {"webhooks": hook()["webhooks"] * 2}
    assert refused(HOOKS, twice) == ['webhooks[1].name: Duplicate value: "a.b.c"']


SAYS = {"expression": "true"}


def policy(**spec: Any) -> dict[str, Any]:
    given = {"matchConstraints": {"resourceRules": [RULE]}, "validations": [SAYS]} | spec
    return {"spec": {k: v for k, v in given.items() if v is not None}}


V = "spec.validations[0]"
N = "spec.auditAnnotations"
K = "spec.paramKind"


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        (policy(), []),
        (policy(matchConstraints=None), ["spec.matchConstraints: Required value"]),
        (policy(matchConstraints={}), ["spec.matchConstraints.resourceRules: Required value"]),
        (
            policy(
                matchConstraints={"resourceRules": [RULE | {"resourceNames": ["a", "a", "b/c"]}]}
            ),
            [
                'spec.matchConstraints.resourceRules[0].resourceNames[1]: Duplicate value: "a"',
                'spec.matchConstraints.resourceRules[0].resourceNames[2]: Invalid value: "b/c": '
                "may not "
                "contain '/'",
            ],
        ),
        (
            policy(failurePolicy="Cry"),
            ['spec.failurePolicy: Unsupported value: "Cry": supported values: "Fail", "Ignore"'],
        ),
        (
            policy(validations=None),
            [
                "spec.validations: Required value: validations or auditAnnotations must contain at "
                "least one item",
                "spec.auditAnnotations: Required value: validations or auditAnnotations must "
                "contain at least one item",
            ],
        ),
        (
            policy(validations=[{"expression": " ", "message": "a\nb", "reason": "Mood"}]),
            [
                f"{V}.expression: Required value: expression is not specified",
                f'{V}.message: Invalid value: "a\\nb": must not contain line breaks',
                f'{V}.reason: Unsupported value: "Mood": supported values: "Forbidden", "Invalid", '
                '"RequestEntityTooLarge", "Unauthorized"',
            ],
        ),
        (
            policy(validations=[SAYS | {"message": " ", "messageExpression": " "}]),
            [
                f'{V}.messageExpression: Invalid value: " ": must be non-empty if specified',
                f'{V}.message: Invalid value: " ": must be non-empty if specified',
            ],
        ),
        (
            policy(variables=[{"name": "for", "expression": ""}, {"name": " "}]),
            [
                'spec.variables[0].name: Invalid value: "for": must be a valid CEL identifier',
                "spec.variables[0].expression: Required value: expression is not specified",
                "spec.variables[1].name: Required value: name is not specified",
                "spec.variables[1].expression: Required value: expression is not specified",
            ],
        ),
        (policy(paramKind={}), [f"{K}.apiVersion: Required value", f"{K}.kind: Required value"]),
        (
            policy(paramKind={"apiVersion": "a/b/c", "kind": "Limit"}),
            [f'{K}.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c'],
        ),
        (
            policy(paramKind={"apiVersion": "a/", "kind": "Limit"}),
            [f'{K}.apiVersion: Invalid value: "a/": version must be specified'],
        ),
        (
            policy(auditAnnotations=[{"key": "k", "valueExpression": "'a'"}] * 2),
            [f'{N}[1].key: Duplicate value: "k"'],
        ),
        (
            policy(auditAnnotations=[{"key": "k"}]),
            [f"{N}[0].valueExpression: Required value: valueExpression is not specified"],
        ),
        (
            policy(auditAnnotations=[{"key": "k", "valueExpression": "x" * 5121}]),
            [f"{N}[0].valueExpression: Required value: must not exceed 5120 bytes in length"],
        ),
    ],
)
def test_admission_policies_are_validated(manifest: dict[str, Any], expected: list[str]) -> None:
    assert refused(POLICY, manifest) == expected


BAD = {"name": "a", "expression": "object.("}
CHANGES = f"{A}/MutatingAdmissionPolicy"


def mutating(*mutations: Any, **spec: Any) -> dict[str, Any]:
    given = {"mutations": list(mutations), "reinvocationPolicy": "Never"} | spec
    return policy(validations=None, **given)


def patch(expression: str = "[JSONPatch{}]") -> dict[str, Any]:
    return {"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}


@pytest.mark.parametrize(
    ("address", "manifest", "field", "message"),
    [
        (
            HOOKS,
            hook(matchConditions=[BAD]),
            f"{W}.matchConditions[0].expression",
            "compilation failed",
        ),
        (
            POLICY,
            policy(matchConditions=[BAD]),
            "spec.matchConditions[0].expression",
            "Syntax error",
        ),
        (POLICY, policy(variables=[BAD]), "spec.variables[0].expression", "Syntax error"),
        (
            POLICY,
            policy(variables=[{"name": "a", "expression": "variables.a"}]),
            "spec.variables[0].expression",
            "undefined field 'a'",
        ),
        (
            POLICY,
            policy(validations=[{"expression": "object.a"}]),
            f"{V}.expression",
            "must evaluate to bool but got dyn",
        ),
        (
            POLICY,
            policy(
                validations=[
                    SAYS | {"messageExpression": "authorizer.path('/').check('get').reason()"}
                ]
            ),
            f"{V}.messageExpression",
            "undeclared reference to 'authorizer'",
        ),
        (
            POLICY,
            policy(auditAnnotations=[{"key": "k", "valueExpression": "1"}]),
            f"{N}[0].valueExpression",
            "must evaluate to one of [string null_type] but got int",
        ),
        (CHANGES, mutating(), "spec.mutations", "at least one item"),
        (
            CHANGES,
            mutating(patch(), reinvocationPolicy=None),
            "spec.reinvocationPolicy",
            "Required",
        ),
        (
            CHANGES,
            mutating({"patchType": "JSONPatch"}),
            "spec.mutations[0].jsonPatch",
            "must be specified",
        ),
        (
            CHANGES,
            mutating(patch("Object{}")),
            "spec.mutations[0].jsonPatch.expression",
            "must evaluate to list(JSONPatch)",
        ),
        (
            CHANGES,
            mutating(
                patch(), matchConstraints={"resourceRules": [RULE | {"operations": ["DELETE"]}]}
            ),
            "spec.matchConstraints.resourceRules.operations",
            'Unsupported value: "DELETE"',
        ),
    ],
)
def test_invalid_cel_expressions_and_mutations_are_rejected(
    address, manifest, field, message
) -> None:
    [cause] = refused(address, manifest)
    assert cause.startswith(f"{field}: ")
    assert message in cause


def binding(**spec: Any) -> dict[str, Any]:
    return {"spec": {"policyName": "p", "validationActions": ["Deny"]} | spec}


B = "spec.paramRef"


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        (binding(), []),
        (binding(policyName=""), ["spec.policyName: Required value"]),
        (binding(validationActions=[]),
         ["spec.validationActions: Required value: at least one validation action is required"]),
        (binding(validationActions=["Deny", "Deny", "Shout"]),
         ['spec.validationActions[1]: Duplicate value: "Deny"',
          'spec.validationActions[2]: Unsupported value: "Shout": supported values: "Audit", '
          '"Deny", "Warn"']),
        (binding(paramRef={}),
         [f"{B}: Required value: one of name or selector must be specified",
          f"{B}.parameterNotFoundAction: Required value"]),
        (binding(paramRef={"name": "a", "selector": {}, "parameterNotFoundAction": "Cry"}),
         [f"{B}.name: Forbidden: name and selector are mutually exclusive",
          f"{B}.selector: Forbidden: name and selector are mutually exclusive",
          f'{B}.parameterNotFoundAction: Unsupported value: "Cry": supported values: "Deny", '
          '"Allow"']),
        (binding(matchResources={"resourceRules": [RULE | {"operations": []}]}),
         ["spec.matchResources.resourceRules[0].operations: Required value"]),
    ],
)  # fmt: skip
def test_admission_policy_bindings_are_validated(
    manifest: dict[str, Any], expected: list[str]
) -> None:
    assert refused(BINDING, manifest) == expected


def test_admission_policy_status_is_validated() -> None:
    status = {"conditions": [{"type": "A", "status": "True", "reason": "R"}]}
    assert status_refused(POLICY, created(POLICY, policy()), status) == [
        "status.conditions[0].lastTransitionTime: Required value"
    ]
    status = {"typeChecking": {"expressionWarnings": [{"fieldRef": "a[", "warning": "w"}]}}
    [cause] = status_refused(POLICY, created(POLICY, policy()), status)
    assert cause.endswith("invalid JSONPath: unterminated array")


def test_api_service_status_is_initialized_and_validated() -> None:
    address = "apiregistration.k8s.io/v1/APIService"
    local = created(address, {"spec": {}})
    BUILT_IN[API_SERVICE].strategy.set_timestamps(local, None, "2020-01-02T03:04:05Z")
    assert local["status"]["conditions"][0]["reason"] == "Local"
    assert not status_refused(address, local, local["status"])
    assert status_refused(address, local, {"conditions": [{"type": "A", "status": "Yes"}]})


def test_role_ref_api_group_defaults_to_rbac() -> None:
    address = "rbac.authorization.k8s.io/v1/RoleBinding"
    ref = {"kind": "Role", "name": "r", "apiGroup": ""}
    found = created(address, {"roleRef": ref, "subjects": [{"kind": "User", "name": "u"}]})
    group = "rbac.authorization.k8s.io"
    assert found["roleRef"]["apiGroup"] == found["subjects"][0]["apiGroup"] == group
