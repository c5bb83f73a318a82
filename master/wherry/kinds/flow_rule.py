"""Validates the `rules` of a FlowSchema: subjects, resource and non-resource rules.

Source: kubernetes flowcontrol `ValidateFlowSchemaPolicyRulesWithSubjects`.
"""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.table import (
    LABEL,
    REQUIRED,
    SUBDOMAIN,
    Required,
    Row,
    Rules,
    alone,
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


def _name(path: str, name: str) -> list[Cause]:
    return [] if name in ("", "*") else SUBDOMAIN(path, name)


_ACCOUNT = Rules(
    ("name", REQUIRED),
    ("name", _name),
    ("namespace", Required("must specify namespace for service account"), LABEL),
)
_OTHER = Rules(("name", REQUIRED))


def _subject(path: str, subject: Object) -> list[Cause]:
    kind = subject.get("kind", "")
    if kind not in _SUBJECTS:
        return [fields.unsupported(f"{path}.kind", kind, _KINDS)]
    field = _SUBJECTS[kind]
    at, check = f"{path}.{field}", _ACCOUNT if kind == "ServiceAccount" else _OTHER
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


def _verbs(path: str, verbs: list[str]) -> list[Cause]:
    if "*" in verbs:
        return alone("verbs")(path, verbs)
    return [] if set(verbs) <= set(_VERBS) else [fields.unsupported(path, verbs, _VERBS)]


def _namespaces(path: str, rule: Object) -> list[Cause]:
    namespaces, at = rule.get("namespaces", []), f"{path}.namespaces"
    if not namespaces and not rule.get("clusterScope"):
        detail = "resource rules that are not cluster scoped must supply at least one namespace"
        return [fields.required(at, detail)]
    if "*" in namespaces:
        return alone("namespaces")(at, namespaces)
    return [
        fields.invalid(f"{at}[{index}]", namespace, _MEMBER + reason)
        for index, namespace in enumerate(namespaces)
        for reason in names.dns1123_label(namespace)
    ]


def _urls(path: str, urls: list[str]) -> list[Cause]:
    if "*" in urls:
        return alone("non-resource URLs")(path, urls)
    return [
        fields.invalid(f"{path}[{index}]", url, why)
        for index, url in enumerate(urls)
        if (why := _refuse_url(url))
    ]


def _refuse_url(url: str) -> str:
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


def _some_rules(path: str, rule: Object) -> list[Cause]:
    if rule.get("resourceRules") or rule.get("nonResourceRules"):
        return []
    detail = "at least one of resourceRules and nonResourceRules has to be non-empty"
    return [fields.required(path, detail)]


_VERBS_ROW: Row = ("verbs", Required("verbs must contain at least one value"), _verbs)
FLOW_RULE: Final = Rules(
    ("subjects", Required("subjects must contain at least one value")),
    ("subjects[]", _subject),
    ("", _some_rules),
    (
        "resourceRules[]",
        Rules(
            _VERBS_ROW,
            (
                "apiGroups",
                Required("resource rules must supply at least one api group"),
                alone("api groups"),
            ),
            (
                "resources",
                Required("resource rules must supply at least one resource"),
                alone("resources"),
            ),
            ("", _namespaces),
        ),
    ),
    (
        "nonResourceRules[]",
        Rules(
            _VERBS_ROW,
            ("nonResourceURLs", Required("nonResourceURLs must contain at least one value"), _urls),
        ),
    ),
)
"""The rules for subjects and resources."""
