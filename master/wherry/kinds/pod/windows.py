"""Validates `windowsOptions` as Kubernetes does, although no Wherry node reads them."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields
from wherry.kinds.rules.validation_table import SUBDOMAIN, RuleTable

_NET_BIOS: Final = r'[^\\/:*?"<>|.][^\\/:*?"<>|]{0,14}'
_DNS_LABEL: Final = "[a-zA-Z0-9](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?"
_NOT_IN_USERS: Final = '"/\\:;|=,+*?<>@[]'


def _check_gmsa_credentials(path: str, text: str) -> list[Cause]:
    if 0 < len(text.encode()) <= 64 * 1024:
        return []
    why = "size must be under 64 KiB" if text else "cannot be an empty string"
    return [fields.invalid(path, text, f"gmsaCredentialSpec {why}")]


def _user_name_errors(name: str) -> Iterator[str]:
    """Yield the errors in a Windows `runAsUserName`: a user, optionally after a domain.

    Each error is the end of a sentence that begins with "runAsUserName".
    """
    domain, separator, user = name.rpartition("\\")
    if not name:
        yield " cannot be an empty string"
    elif re.search(r"[\x00-\x1f\x7f]", name):
        yield " cannot contain control characters"
    elif "\\" in domain:
        yield " cannot contain more than one backslash"
    else:
        if len(domain) >= 256:
            yield "'s Domain length must be under 256 characters"
        if separator and not re.fullmatch(rf"{_NET_BIOS}|{_DNS_LABEL}(\.{_DNS_LABEL})*", domain):
            yield "'s Domain doesn't match the NetBios nor the DNS format"
        if not user:
            yield "'s User cannot be empty"
        elif len(user) > 104:
            yield "'s User length must not be longer than 104 characters"
        if user and not user.strip(". "):
            yield "'s User cannot contain only periods or spaces"
        if set(user) & set(_NOT_IN_USERS):
            yield f"'s User cannot contain the following characters: {_NOT_IN_USERS}"


def _check_user_name(path: str, name: str) -> list[Cause]:
    return [fields.invalid(path, name, f"runAsUserName{why}") for why in _user_name_errors(name)]


WINDOWS_OPTIONS: Final = RuleTable(
    ("gmsaCredentialSpecName", SUBDOMAIN),
    ("gmsaCredentialSpec", _check_gmsa_credentials),
    ("runAsUserName", _check_user_name),
)


def _get_host_process(holder: Object) -> bool | None:
    found: bool | None = (
        holder.get("securityContext", {}).get("windowsOptions", {}).get("hostProcess")
    )
    return found


def validate_host_process(
    path: str, spec: Object, containers: Iterable[tuple[str, Object]]
) -> list[Cause]:
    """Require Windows `hostProcess` for all containers or none, and with it `hostNetwork`."""
    of_pod = _get_host_process(spec)
    wrong = []
    chosen = set()
    for at, container in containers:
        own = _get_host_process(container)
        if None not in (own, of_pod) and own != of_pod:
            detail = "pod hostProcess value must be identical if both are specified"
            where = f"{at}.securityContext.windowsOptions.hostProcess"
            wrong.append(fields.invalid(where, own, f"{detail}, was {str(of_pod).lower()}"))
        chosen.add(bool(of_pod if own is None else own))
    if chosen == {True, False}:
        detail = (
            "If pod contains any hostProcess containers then all containers must be HostProcess "
            "containers"
        )
        wrong.append(fields.invalid(path, "", detail))
    if True in chosen and not spec.get("hostNetwork"):
        detail = "hostNetwork must be true if pod contains any hostProcess containers"
        wrong.append(fields.invalid(f"{path}.hostNetwork", False, detail))  # noqa: FBT003
    return wrong
