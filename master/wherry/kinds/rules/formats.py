"""Checks numbers, ports, addresses, CIDRs, percents and quantities.

Each check returns causes, with the messages of apimachinery `util/validation` and core validation
("must be between 1 and 65535, inclusive").
"""

import ipaddress
import re
from collections.abc import Collection, Mapping, Sequence
from fractions import Fraction
from typing import Any, Final

from wherry.api import Object
from wherry.api.errors import Cause, InvalidQuantityError
from wherry.api.quantity import parse_quantity
from wherry.kinds.rules import fields, names

_USUAL_ENDPOINT: Final = re.compile(r"(10|100|172|192)(\.(25[0-5]|(2[0-4]|1[0-9]|[1-9]|)[0-9])){3}")
"""Matches common IPv4 endpoint addresses, which then need no parsing; that halves the cost of
writing a thousand endpoints."""
PROTOCOLS: Final = ("SCTP", "TCP", "UDP")
PREEMPTION: Final = ("PreemptLowerPriority", "Never")
NOT_NEGATIVE_TEXT: Final = "must be greater than or equal to 0"
POSITIVE: Final = "must be greater than 0"
PORT_RANGE: Final = "must be between 1 and 65535, inclusive"
_MAX_INT32: Final = (1 << 31) - 1
IP_TEXT: Final = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"
CIDR_TEXT: Final = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"
MAPPED_IP: Final = "must not be an IPv4-mapped IPv6 address"
MAPPED_CIDR: Final = "must not have an IPv4-mapped IPv6 address"
_ID_TEXT: Final = f"must be between 0 and {_MAX_INT32}, inclusive"
_LEAST_TOKEN_S: Final = 600
_MAX_TOKEN_S: Final = 1 << 32
_PATH = re.compile(r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+")
_PERCENT = re.compile(r"[0-9]+%")
_LONG: Final = 12
"""The most characters of a percentage; a longer one is too large, and slow to parse."""
_PERCENT_TEXT: Final = (
    "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or "
    "'93%', regex used for validation is '[0-9]+%')"
)


def check_not_negative(path: str, obj: Object, *names_: str) -> list[Cause]:
    """Refuse a negative value in each field of `obj` named in `names_`; absent fields pass."""
    return [
        fields.invalid(f"{path}.{name}", obj[name], NOT_NEGATIVE_TEXT)
        for name in names_
        if obj.get(name, 0) < 0
    ]


def check_in_range(path: str, value: int, least: int, most: int) -> list[Cause]:
    """Return a field error unless `least <= value <= most`."""
    if least <= value <= most:
        return []
    return [fields.invalid(path, value, f"must be between {least} and {most}, inclusive")]


def check_token_lifetime(path: str, seconds: int) -> list[Cause]:
    """Check the `expirationSeconds` of a ServiceAccount token."""
    if seconds < _LEAST_TOKEN_S:
        return [fields.invalid(path, seconds, "may not specify a duration less than 10 minutes")]
    if seconds > _MAX_TOKEN_S:
        return [
            fields.invalid(path, seconds, "may not specify a duration larger than 2^32 seconds")
        ]
    return []


def check_unix_id(path: str, obj: Object, *names_: str) -> list[Cause]:
    """Check that the user or group ids in the fields `names_` of `obj` are 0 to 2^31 - 1."""
    return [
        fields.invalid(f"{path}.{name}", obj[name], _ID_TEXT)
        for name in names_
        if not 0 <= obj.get(name, 0) <= _MAX_INT32
    ]


def check_required_enum(
    path: str, obj: Object, field: str, allowed: Collection[str]
) -> list[Cause]:
    """Check that the required `field` of `obj` has one of the `allowed` values."""
    value = obj.get(field, "")
    if value in allowed:
        return []
    at = f"{path}.{field}" if path else field
    return [fields.unsupported(at, value, allowed) if value else fields.required(at)]


def check_optional_enum(
    path: str, obj: Object, field: str, allowed: Collection[str]
) -> list[Cause]:
    """Check that the optional `field` of `obj`, if set, has one of the `allowed` values."""
    value = obj.get(field)
    if value is None or value in allowed:
        return []
    return [fields.unsupported(f"{path}.{field}" if path else field, value, allowed)]


def require_fields(path: str, obj: Object, *names_: str) -> list[Cause]:
    """Return a "Required value" error for each of `names_` that is absent or empty in `obj`."""
    dot = f"{path}." if path else ""
    return [fields.required(f"{dot}{name}") for name in names_ if not obj.get(name)]


def check_immutable(path: str, new: Object, old: Object, *names_: str) -> list[Cause]:
    """Refuse changes of the immutable fields `names_`; an empty value equals an absent one."""
    dot = f"{path}." if path else ""
    return [
        fields.invalid(f"{dot}{name}", new.get(name), fields.IMMUTABLE)
        for name in names_
        if (new.get(name) or None) != (old.get(name) or None)
    ]


def check_int_or_percent(path: str, value: Any, most_percent: int | None = None) -> list[Cause]:
    """Check an IntOrString: a non-negative integer, or a percentage up to `most_percent`."""
    if isinstance(value, int):
        return [] if value >= 0 else [fields.invalid(path, value, NOT_NEGATIVE_TEXT)]
    if not _PERCENT.fullmatch(value):
        return [fields.invalid(path, value, _PERCENT_TEXT)]
    if most_percent is not None and (len(value) > _LONG or int(value[:-1]) > most_percent):
        return [fields.invalid(path, value, f"must not be greater than {most_percent}%")]
    return []


def is_zero(value: Any) -> bool:
    """Tell whether a validated number or percentage is 0 or "0%"."""
    return value == 0 or (isinstance(value, str) and value.strip("0") == "%")


def check_port(path: str, port: int) -> list[Cause]:
    """Return a field error unless `port` is between 1 and 65535."""
    return [] if 1 <= port <= 65535 else [fields.invalid(path, port, PORT_RANGE)]


def check_port_or_name(path: str, port: int | str) -> list[Cause]:
    """Check a port that may be given by number or by a container port's name."""
    if isinstance(port, int):
        return check_port(path, port)
    return names.check(path, port, names.port_name_errors)


def parse_ip(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address; return None if it is invalid or has a zone (`fe80::1%eth0`).

    Go's parser accepts no zones.
    """
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        return None


def is_ipv4_mapped(address: ipaddress.IPv4Address | ipaddress.IPv6Address | None) -> bool:
    """Tell whether `address` is IPv4-mapped IPv6, which could pass as either IP family."""
    return isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None


def check_ip(path: str, text: str) -> list[Cause]:
    """Return a field error unless `text` is an IP address that is not IPv4-mapped IPv6."""
    address = parse_ip(text)
    if address is None:
        return [fields.invalid(path, text, IP_TEXT)]
    return [fields.invalid(path, text, MAPPED_IP)] if is_ipv4_mapped(address) else []


def check_no_ip(path: str, host: str) -> list[Cause]:
    """Refuse an IP address where a DNS name is required."""
    if parse_ip(host) is None:
        return []
    return [fields.invalid(path, host, "must be a DNS name, not an IP address")]


def check_endpoint_ip(path: str, text: str) -> list[Cause]:
    """Check an endpoint's IP: not unspecified, loopback, link-local or link-local multicast."""
    if _USUAL_ENDPOINT.fullmatch(text):
        return []
    address = parse_ip(text)
    if address is None or is_ipv4_mapped(address):
        return check_ip(path, text)
    reasons = [
        (address.is_unspecified, f"may not be unspecified ({text})"),
        (address.is_loopback, "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (address.is_link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (
            address.is_multicast and str(address).startswith(("224.0.0.", "ff02")),
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        ),
    ]
    return [fields.invalid(path, text, why) for holds, why in reasons if holds]


def parse_cidr(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Parse a CIDR into a network with its host bits cleared; return None if it is invalid."""
    if "/" not in text or "%" in text or not text.rpartition("/")[2].isdecimal():
        return None
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def check_cidr(path: str, text: str) -> list[Cause]:
    """Return a field error unless `text` is a CIDR that is not IPv4-mapped IPv6."""
    if parse_cidr(text) is None:
        return [fields.invalid(path, text, CIDR_TEXT)]
    mapped = is_ipv4_mapped(parse_ip(text.rpartition("/")[0]))
    return [fields.invalid(path, text, MAPPED_CIDR)] if mapped else []


def check_dual_stack(
    path: str, texts: Sequence[str], shown: Sequence[Any], what: str
) -> list[Cause]:
    """Check that a dual-stack list of valid IPs or CIDRs has at most one for each IP family.

    Args:
        path: The list's field path, for errors.
        texts: The addresses.
        shown: The list's entries, as errors quote them.
        what: The word for the error message: "IP" or "CIDR".
    """
    if len(texts) < 2:
        return []
    wrong: list[Cause] = []
    if len(texts) > 2 or len({":" in text for text in texts}) == 1:
        detail = f"may specify no more than one {what} for each IP family"
        wrong.append(fields.invalid(path, shown, detail))
    seen: set[str] = set()
    for index, text in enumerate(texts):
        if text in seen:
            wrong.append(fields.duplicate(f"{path}[{index}]", shown[index]))
        seen.add(text)
    return wrong


def parse_quantities(
    path: str, resources: Mapping[str, Any], wrong: list[Cause]
) -> dict[str, Fraction]:
    """Parse a map of resource quantities, and return the parsed amounts by name.

    An error is appended to `wrong` for each quantity that is negative or cannot be parsed.
    """
    parsed = {}
    for name, text in resources.items():
        try:
            amount = parsed[name] = parse_quantity(str(text))
        except InvalidQuantityError as error:
            wrong.append(fields.invalid(f"{path}[{name}]", text, str(error)))
            continue
        if amount < 0:
            wrong.append(fields.invalid(f"{path}[{name}]", text, NOT_NEGATIVE_TEXT))
    return parsed


def quantity_value(text: Any) -> Fraction:
    """Return a quantity's value, or 0 for an invalid one, which the schema has refused before."""
    try:
        return parse_quantity(str(text))
    except InvalidQuantityError:
        return Fraction(0)


def check_domain_path(path: str, text: str) -> list[Cause]:
    """Check a domain-prefixed path such as `acme.io/foo`."""
    domain, slash, rest = text.partition("/")
    if not domain or not slash or not rest:
        detail = 'must be a domain-prefixed path (such as "acme.io/foo")'
        return [fields.invalid(path, text, detail)]
    wrong = names.check(path, domain, names.dns1123_subdomain_errors)
    if not _PATH.fullmatch(rest):
        detail = f"Invalid path (regex used for validation is '{_PATH.pattern}')"
        wrong.append(fields.invalid(path, rest, detail))
    return wrong


def check_descending_path(path: str, text: str) -> list[Cause]:
    """Check that a file path is relative and has no `..`."""
    wrong: list[Cause] = []
    if text.startswith("/"):
        wrong.append(fields.invalid(path, text, "must be a relative path"))
    return wrong + check_no_backsteps(path, text)


def check_no_backsteps(path: str, text: str) -> list[Cause]:
    """Check that no part of a path is `..`."""
    if ".." in text and ".." in text.split("/"):
        return [fields.invalid(path, text, "must not contain '..'")]
    return []


def check_file_name(path: str, text: str) -> list[Cause]:
    """Check a file's path in a volume: relative, without `..`, and not beginning with `..`."""
    wrong = check_descending_path(path, text)
    if text.startswith("..") and not text.startswith("../"):
        wrong.append(fields.invalid(path, text, "must not start with '..'"))
    return wrong
