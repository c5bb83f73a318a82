"""Validates names, labels and the rest of `metadata`, as apimachinery does.

A `NameRule` returns the reasons why a name is invalid; the result is empty for a valid name.
Source: apimachinery `util/validation` and `api/validation`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, wraps
from typing import Any

from wherry.api.errors import Cause
from wherry.api.label_grammar import (
    LABEL_VALUE,
    LABEL_VALUE_TEXT,
    QUALIFIED,
    QUALIFIED_TEXT,
)
from wherry.kinds.rules import fields

NameRule = Callable[[str], Sequence[str]]

_LABEL = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_LABEL_1035 = r"[a-z]([-a-z0-9]*[a-z0-9])?"
_SUBDOMAIN = rf"{_LABEL}(\.{_LABEL})*"
_SEARCH_LABEL = r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?"
_SEARCH = rf"{_SEARCH_LABEL}(\.{_SEARCH_LABEL})*"
_CONFIG_KEY = r"[-._a-zA-Z0-9]+"
_ENV = r"[ -<>-~]+"
_HEADER = r"[-A-Za-z0-9]+"
_PORT_NAME = r"[-a-z0-9]+"

_LABEL_RE = re.compile(_LABEL)
_LABEL_1035_RE = re.compile(_LABEL_1035)
_SUBDOMAIN_RE = re.compile(_SUBDOMAIN)
_SEARCH_RE = re.compile(_SEARCH)
_QUALIFIED_RE = re.compile(QUALIFIED)
_LABEL_VALUE_RE = re.compile(LABEL_VALUE)
_CONFIG_KEY_RE = re.compile(_CONFIG_KEY)
_ENV_RE = re.compile(_ENV)
_HEADER_RE = re.compile(_HEADER)
_WILDCARD_RE = re.compile(rf"\*\.{_SUBDOMAIN}")
_PORT_NAME_RE = re.compile(_PORT_NAME)

_HOST_NAME_TEXT = (
    "metadata.name: this is used in Pod names and hostnames, which can result in surprising "
    "behavior; a DNS label is recommended"
)
_REMEMBERED = 2048
"""How many results each name rule caches: most names in a request were seen a moment ago."""
_SHORT = 512
"""Longer names are not cached, so that a client cannot fill the memory with them."""
MAX_ANNOTATIONS = 256 * 1024
"""Bytes of all annotations together."""
_DOTS_TEXT = "must not contain dots"
"""The error for a name that would be a valid DNS label without its dots."""
_ENV_TEXT = (
    "a valid environment variable name must consist only of printable ASCII characters other "
    "than '='"
)
_FIXED = (
    "name",
    "namespace",
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
)
_STANDARD_FINALIZERS = ("kubernetes", "orphan", "foregroundDeletion")


def _regex_error_message(message: str, pattern: str, *examples: str) -> str:
    """Format the error message for a name that must match `pattern`, with `examples`.

    The text follows upstream's `RegexError`, including its two spaces before "or".
    """
    shown = " or ".join(f"'{example}', " for example in examples)
    return f"{message} (e.g. {shown}regex used for validation is '{pattern}')"


_LABEL_TEXT = _regex_error_message(
    "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and "
    "must start and end with an alphanumeric character",
    _LABEL,
    "my-name",
    "123-abc",
)
_LABEL_1035_TEXT = _regex_error_message(
    "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an "
    "alphabetic character, and end with an alphanumeric character",
    _LABEL_1035,
    "my-name",
    "abc-123",
)
_SUBDOMAIN_TEXT = _regex_error_message(
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or "
    "'.', and must start and end with an alphanumeric character",
    _SUBDOMAIN,
    "example.com",
)
_SEARCH_TEXT = _regex_error_message(
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' "
    "or '.', and must start and end with an alphanumeric character",
    _SEARCH,
    "example.com",
)
_CONFIG_KEY_TEXT = _regex_error_message(
    "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
    _CONFIG_KEY,
    "key.name",
    "KEY_NAME",
    "key-name",
)
_HEADER_TEXT = _regex_error_message(
    "a valid HTTP header must consist of alphanumeric characters or '-'",
    _HEADER,
    "X-Header-Name",
)
_WILDCARD_TEXT = _regex_error_message(
    "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which "
    "must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric "
    "character",
    rf"\*\.{_SUBDOMAIN}",
    "*.example.com",
)


def _cached_rule(rule: NameRule) -> NameRule:
    known = lru_cache(maxsize=_REMEMBERED)(rule)

    @wraps(rule)
    def check_with_cache(name: str) -> Sequence[str]:
        return known(name) if len(name) < _SHORT else rule(name)

    return check_with_cache


def _length_and_pattern_errors(
    name: str, most: int, pattern: re.Pattern[str], text: str
) -> tuple[str, ...]:
    too_long = (f"must be no more than {most} characters",) if len(name) > most else ()
    return too_long if pattern.fullmatch(name) else (*too_long, text)


@_cached_rule
def dns1123_label_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not an RFC 1123 label (at most 63 of `a-z0-9-`).

    Names of containers, volumes and namespaces follow this rule.
    """
    only_dots = "." in name and _SUBDOMAIN_RE.fullmatch(name)
    return _length_and_pattern_errors(name, 63, _LABEL_RE, _DOTS_TEXT if only_dots else _LABEL_TEXT)


def dns1035_label_errors(name: str) -> Sequence[str]:
    """Check an RFC 1035 label, as for Service names: a DNS label that begins with a letter."""
    return _length_and_pattern_errors(name, 63, _LABEL_1035_RE, _LABEL_1035_TEXT)


@_cached_rule
def dns1123_subdomain_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not an RFC 1123 subdomain, as most object names are.

    A subdomain is DNS labels joined by dots, with at most 253 characters.
    """
    return _length_and_pattern_errors(name, 253, _SUBDOMAIN_RE, _SUBDOMAIN_TEXT)


def mask_trailing_dash(prefix: str) -> str:
    """Mask the trailing dash of a `generateName` prefix, so that it can be checked as a name."""
    return f"{prefix[:-2]}a" if len(prefix) > 1 and prefix.endswith("-") else prefix


def path_segment_errors(name: str) -> Sequence[str]:
    """Check a name that only has to be a valid URL path segment, as RBAC's names do."""
    wrong = [f"may not be '{name}'"] if name in (".", "..") else []
    return wrong + [f"may not contain '{c}'" for c in "/%" if c in name]


def dns_search_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not a DNS search domain; underscores are allowed."""
    return _length_and_pattern_errors(name, 253, _SEARCH_RE, _SEARCH_TEXT)


@_cached_rule
def qualified_name_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not a valid label or annotation key, `[prefix/]name`."""
    prefix, slash, last = name.rpartition("/")
    wrong: list[str] = []
    if "/" in prefix:
        rule = QUALIFIED_TEXT.removeprefix("name part ")
        tail = "with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
        return (f"a qualified name {rule} {tail}",)
    if slash:
        if not prefix:
            wrong.append("prefix part must be non-empty")
        else:
            wrong += [f"prefix part {text}" for text in dns1123_subdomain_errors(prefix)]
    if not last:
        wrong.append("name part must be non-empty")
    elif len(last) > 63:
        wrong.append("name part must be no more than 63 characters")
    return tuple(wrong) if _QUALIFIED_RE.fullmatch(last) else (*wrong, QUALIFIED_TEXT)


@_cached_rule
def label_value_errors(value: str) -> Sequence[str]:
    """Return the reasons why `value` is not a valid label value; empty if it is valid."""
    return _length_and_pattern_errors(value, 63, _LABEL_VALUE_RE, LABEL_VALUE_TEXT)


def config_key_errors(key: str) -> Sequence[str]:
    """Return the reasons why `key` is not a valid ConfigMap or Secret key (also a file name)."""
    wrong = list(_length_and_pattern_errors(key, 253, _CONFIG_KEY_RE, _CONFIG_KEY_TEXT))
    if key in (".", ".."):
        wrong.append(f"must not be '{key}'")
    elif key.startswith(".."):
        wrong.append("must not start with '..'")
    return wrong


def env_name_errors(name: str) -> Sequence[str]:
    """Return why `name` is not a valid environment variable name: printable ASCII except `=`."""
    if not name:
        return ("environment variable name must be non-empty",)
    return () if _ENV_RE.fullmatch(name) else (_ENV_TEXT,)


def header_name_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not a valid HTTP header name; empty if it is valid."""
    return () if _HEADER_RE.fullmatch(name) else (_HEADER_TEXT,)


def wildcard_subdomain_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not a wildcard DNS name such as `*.example.com`."""
    return _length_and_pattern_errors(name, 253, _WILDCARD_RE, _WILDCARD_TEXT)


def port_name_errors(name: str) -> Sequence[str]:
    """Return the reasons why `name` is not a valid port name (an IANA service name)."""
    wrong = ["must be no more than 15 characters"] if len(name) > 15 else []
    if not _PORT_NAME_RE.fullmatch(name):
        wrong.append("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)")
    if not re.search("[a-z]", name):
        wrong.append("must contain at least one letter (a-z)")
    if "--" in name:
        wrong.append("must not contain consecutive hyphens")
    if name[:1] == "-" or name[-1:] == "-":
        wrong.append("must not begin or end with a hyphen")
    return wrong


def host_name_warnings(obj: Mapping[str, Any]) -> list[str]:
    """Warn of a workload's name that is no DNS label, since its pods' host names begin with it."""
    name = obj["metadata"].get("name", "")
    reasons = dns1123_label_errors(name) if name else ()
    if not reasons:
        return []
    return [f"{_HOST_NAME_TEXT}: [{' '.join(reasons)}]"]


def check(path: str, value: str, rule: NameRule) -> list[Cause]:
    """Apply the name `rule` to `value`; return a field error at `path` for each violation."""
    reasons = rule(value)
    return [fields.invalid(path, value, reason) for reason in reasons] if reasons else []


def check_labels(path: str, labels: Mapping[str, str]) -> list[Cause]:
    """Check keys and values of labels."""
    wrong: list[Cause] = []
    for key, value in labels.items():
        wrong += check(path, key, qualified_name_errors)
        wrong += check(path, value, label_value_errors)
    return wrong


def check_annotations(path: str, annotations: Mapping[str, str]) -> list[Cause]:
    """Check the keys of `annotations`, ignoring case, and that all together fit in 256 KiB."""
    wrong: list[Cause] = []
    size = 0
    for key, value in annotations.items():
        wrong += [fields.invalid(path, key, text) for text in qualified_name_errors(key.lower())]
        size += len(key.encode()) + len(value.encode())
    if size > MAX_ANNOTATIONS:
        wrong.append(fields.too_long(path, MAX_ANNOTATIONS))
    return wrong


def validate_metadata(
    meta: dict[str, Any], name_rule: NameRule, *, namespaced: bool, any_finalizer: bool = False
) -> list[Cause]:
    """Return the errors in an object's `metadata`, after `generateName` has given it a name.

    `name_rule` checks the name. `any_finalizer` allows finalizers without a domain.
    """
    wrong: list[Cause] = []
    generate = meta.get("generateName")
    if generate:
        reasons = name_rule(mask_trailing_dash(generate))
        wrong += [fields.invalid("metadata.generateName", generate, why) for why in reasons]
    if not meta.get("name"):
        wrong.append(fields.required("metadata.name", "name or generateName is required"))
    else:
        wrong += check("metadata.name", meta["name"], name_rule)
    if namespaced and meta.get("namespace"):
        wrong += check("metadata.namespace", meta["namespace"], dns1123_label_errors)
    if labels := meta.get("labels"):
        wrong += check_labels("metadata.labels", labels)
    if annotations := meta.get("annotations"):
        wrong += check_annotations("metadata.annotations", annotations)
    if owners := meta.get("ownerReferences"):
        wrong += _check_owner_references(owners)
    if finalizers := meta.get("finalizers"):
        wrong += _check_finalizers(finalizers, any_name=any_finalizer)
    return wrong


def _check_owner_references(owners: list[dict[str, Any]]) -> list[Cause]:
    """Check `ownerReferences`; as in Kubernetes, error paths have no index."""
    path = "metadata.ownerReferences"
    wrong: list[Cause] = []
    first = ""
    several = False
    for owner in owners:
        version = owner.get("apiVersion", "")
        kind = owner.get("kind", "")
        if not version.rpartition("/")[2]:
            detail = "version must not be empty"
            wrong.append(fields.invalid(f"{path}.apiVersion", version, detail))
        wrong += [
            fields.invalid(f"{path}.{field}", "", "must not be empty")
            for field in ("kind", "name", "uid")
            if not owner.get(field)
        ]
        if (version, kind) == ("v1", "Event"):
            detail = "/v1, Kind=Event is disallowed from being an owner"
            wrong.append(fields.invalid(path, owner, detail))
        if owner.get("controller"):
            name = f"{kind}/{owner.get('name', '')}"
            if first and not several:
                detail = (
                    "Only one reference can have Controller set to true. Found "
                    f'"true" in references for {first} and {name}'
                )
                wrong.append(fields.invalid(path, owners, detail))
                several = True  # Said once: the text holds all owners.
            first = first or name
    return wrong


def _check_finalizers(finalizers: list[str], *, any_name: bool) -> list[Cause]:
    path = "metadata.finalizers"
    wrong: list[Cause] = []
    for finalizer in finalizers:
        wrong += check(path, finalizer, qualified_name_errors)
    if {"orphan", "foregroundDeletion"} <= set(finalizers):
        detail = "finalizer orphan and foregroundDeletion cannot be both set"
        wrong.append(fields.invalid(path, finalizers, detail))
    for index, finalizer in enumerate(() if any_name else finalizers):
        wrong += check_standard_finalizer(f"{path}[{index}]", finalizer)
    return wrong


def check_standard_finalizer(path: str, finalizer: str) -> list[Cause]:
    """Check that a finalizer is one of Kubernetes' own, or has a domain."""
    if "/" in finalizer or finalizer in _STANDARD_FINALIZERS:
        return []
    detail = "name is neither a standard finalizer name nor is it fully qualified"
    return [fields.invalid(path, finalizer, detail)]


def check_finalizer(path: str, finalizer: str) -> list[Cause]:
    """Check a finalizer's name: it must be qualified, or one of Kubernetes' own."""
    return check(path, finalizer, qualified_name_errors) + check_standard_finalizer(path, finalizer)


def validate_metadata_update(new: dict[str, Any], old: dict[str, Any]) -> list[Cause]:
    """Refuse changes of immutable metadata, and new finalizers on an object being deleted."""
    wrong: list[Cause] = []
    if old.get("deletionTimestamp"):
        had = set(old.get("finalizers", ()))
        added = sorted({f for f in new.get("finalizers", ()) if f not in had})
        if added:
            shown = ", ".join(f'"{f}"' for f in added)
            detail = (
                "no new finalizers can be added if the object is being deleted, found new "
                f"finalizers []string{{{shown}}}"
            )
            wrong.append(fields.forbidden("metadata.finalizers", detail))
    return wrong + [
        fields.invalid(f"metadata.{field}", new.get(field), fields.IMMUTABLE)
        for field in _FIXED
        if new.get(field) != old.get(field)
    ]
