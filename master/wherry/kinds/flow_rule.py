"""Validates the `rules` of a FlowSchema: subjects, resource and non-resource rules.

Source: kubernetes flowcontrol `ValidateFlowSchemaPolicyRulesWithSubjects`.
"""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.validation_table import (
    LABEL,
    REQUIRED,
    SUBDOMAIN,
    Required,
    Row,
    RuleTable,
    wildcard_alone,
)

_SUBJECTS = {"ServiceAccount": "serviceAccount", "User": "user", "Group": "group"}
_KINDS = tuple(sorted(_SUBJECTS))
_VERBS = (
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
)
_MEMBER = "each member of this list must be '*' or a DNS-1123 label; "


def _check_subject_name(path: str, name: str) -> list[Cause]:
    return [] if name in ("", "*") else SUBDOMAIN(path, name)


_ACCOUNT = RuleTable(
    ("name", REQUIRED),
    ("name", _check_subject_name),
    ("namespace", Required("must specify namespace for service account"), LABEL),
)
_OTHER = RuleTable(("name", REQUIRED))


def _check_subject(path: str, subject: Object) -> list[Cause]:
    kind = subject.get("kind", "")
    if kind not in _SUBJECTS:
        return [fields.unsupported(f"{path}.kind", kind, _KINDS)]
    field = _SUBJECTS[kind]
    at = f"{path}.{field}"
    check = _ACCOUNT if kind == "ServiceAccount" else _OTHER
    if field in subject:
        wrong = check(at, subject[field])
    else:
        wrong = [fields.required(at, f"{field} is required when subject kind is '{kind}'")]
    return wrong + [
        fields.forbidden(
            f"{path}.{other}", f"{other} is forbidden when subject kind is not '{its}'"
        )
        for its, other in _SUBJECTS.items()
        if its != kind and other in subject
    ]


def _check_verbs(path: str, verbs: list[str]) -> list[Cause]:
    if "*" in verbs:
        return wildcard_alone("verbs")(path, verbs)
    return [] if set(verbs) <= set(_VERBS) else [fields.unsupported(path, verbs, _VERBS)]


def _check_namespaces(path: str, rule: Object) -> list[Cause]:
    namespaces = rule.get("namespaces", [])
    at = f"{path}.namespaces"
    if not namespaces and not rule.get("clusterScope"):
        detail = "resource rules that are not cluster scoped must supply at least one namespace"
        return [fields.required(at, detail)]
    if "*" in namespaces:
        return wildcard_alone("namespaces")(at, namespaces)
    return [
        fields.invalid(f"{at}[{index}]", namespace, _MEMBER + reason)
        for index, namespace in enumerate(namespaces)
        for reason in names.dns1123_label_errors(namespace)
    ]


def _check_non_resource_urls(path: str, urls: list[str]) -> list[Cause]:
    if "*" in urls:
        return wildcard_alone("non-resource URLs")(path, urls)
    return [
        fields.invalid(f"{path}[{index}]", url, why)
        for index, url in enumerate(urls)
        if (why := _url_error(url))
    ]


def _url_error(url: str) -> str:
    stars = url.count("*")
    for refused, why in (
        (not url, "must not be empty"),
        (not url.startswith("/"), "must start with slash"),
        (" " in url, "must not contain white-space"),
        ("//" in url, "must not contain double slash"),
        (stars > 1 or (stars and not url.endswith("/*")), "wildcard can only do suffix matching"),
    ):
        if refused:
            return why
    return ""


def _require_rules(path: str, rule: Object) -> list[Cause]:
    if rule.get("resourceRules") or rule.get("nonResourceRules"):
        return []
    detail = "at least one of resourceRules and nonResourceRules has to be non-empty"
    return [fields.required(path, detail)]


_VERBS_ROW: Row = ("verbs", Required("verbs must contain at least one value"), _check_verbs)
FLOW_RULE: Final = RuleTable(
    ("subjects", Required("subjects must contain at least one value")),
    ("subjects[]", _check_subject),
    ("", _require_rules),
    (
        "resourceRules[]",
        RuleTable(
            _VERBS_ROW,
            (
                "apiGroups",
                Required("resource rules must supply at least one api group"),
                wildcard_alone("api groups"),
            ),
            (
                "resources",
                Required("resource rules must supply at least one resource"),
                wildcard_alone("resources"),
            ),
            ("", _check_namespaces),
        ),
    ),
    (
        "nonResourceRules[]",
        RuleTable(
            _VERBS_ROW,
            (
                "nonResourceURLs",
                Required("nonResourceURLs must contain at least one value"),
                _check_non_resource_urls,
            ),
        ),
    ),
)
"""The rules for subjects and resources."""
