"""CEL's `authorizer` library: functions that build an authorization check and run it. Pure."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

from wherry.kinds.cel.library.function_overload import Table
from wherry.kinds.rules import names


@dataclass(frozen=True, slots=True)
class AuthorizationCheck:
    """An authorization check that a CEL expression is building with `authorizer`.

    `decide` takes the check and a verb, and returns whether the request is allowed and the reason.
    """

    decide: Callable[["AuthorizationCheck", str], tuple[bool, str]]
    account: tuple[str, str] | None = None
    """Namespace and name of the ServiceAccount to authorize; None for the user of the request."""
    path: str = ""
    group: str = ""
    resource: str = ""
    subresource: str = ""
    namespace: str = ""
    name: str = ""
    field_selector: str = ""
    label_selector: str = ""


def _field_setter(
    field: str, *, required: bool = False
) -> Callable[[AuthorizationCheck, str], AuthorizationCheck]:
    def set_field(check: AuthorizationCheck, value: Any) -> AuthorizationCheck:
        if required and not value.strip():
            raise ValueError(f"{field} must not be empty")
        return replace(check, **{field: value})

    return set_field


def _with_service_account(
    check: AuthorizationCheck, namespace: str, name: str
) -> AuthorizationCheck:
    if names.dns1123_subdomain_errors(name):
        raise ValueError("Invalid service account name")
    if names.dns1123_label_errors(namespace):
        raise ValueError("Invalid service account namespace")
    return replace(check, account=(namespace, name))


TABLE: Final[Table] = {
    "<Authorizer>.serviceAccount(string, string) Authorizer": _with_service_account,
    "<Authorizer>.path(string) PathCheck": _field_setter("path", required=True),
    "<Authorizer>.group(string) GroupCheck": _field_setter("group"),
    "<GroupCheck>.resource(string) ResourceCheck": _field_setter("resource", required=True),
    "<ResourceCheck>.subresource(string) ResourceCheck": _field_setter("subresource"),
    "<ResourceCheck>.namespace(string) ResourceCheck": _field_setter("namespace"),
    "<ResourceCheck>.name(string) ResourceCheck": _field_setter("name"),
    "<ResourceCheck>.fieldSelector(string) ResourceCheck": _field_setter("field_selector"),
    "<ResourceCheck>.labelSelector(string) ResourceCheck": _field_setter("label_selector"),
    "<PathCheck>.check(string) Decision": lambda check, verb: check.decide(check, verb),
    "<ResourceCheck>.check(string) Decision": lambda check, verb: check.decide(check, verb),
    "<Decision>.allowed() bool": lambda decision: decision[0],
    "<Decision>.reason() string": lambda decision: decision[1],
    # The authorizers decide from memory, and cannot fail.
    "<Decision>.errored() bool": lambda _: False,
    "<Decision>.error() string": lambda _: "",
}
