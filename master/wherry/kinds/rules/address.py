"""IP addresses and CIDRs by 1.36's strict rules: apimachinery `util/validation/ip.go`.

Forms that Go once accepted are refused with its messages: leading zeros, which C reads as octal,
and IPv4 addresses written as IPv6 (StrictIPCIDRValidation). A field of an older kind accepts every
other form of an address, a field of a new kind only the canonical one. All of these are rules for
`names.check`.
"""

import re
from collections.abc import Sequence

from wherry.kinds.rules.formats import (
    CIDR_TEXT,
    IP_TEXT,
    MAPPED_CIDR,
    MAPPED_IP,
    is_ipv4_mapped,
    parse_cidr,
    parse_ip,
)

_ZEROS = re.compile(r"(?<![0-9a-fA-F:])0+(?=[0-9])")
_ZEROS_OF_PREFIX = re.compile(r"(?<=/)0+(?=[0-9])")


def strict_ip_errors(text: str) -> Sequence[str]:
    """Return the errors in an IP address; leading zeros and IPv4-mapped IPv6 are refused."""
    plain = _strip_leading_zeros(text)
    if parse_ip(plain) is None:
        return (IP_TEXT,)
    if plain != text:
        return ("must not have leading 0s",)
    return (MAPPED_IP,) if is_ipv4_mapped(parse_ip(text)) else ()


def canonical_ip_errors(text: str) -> Sequence[str]:
    """Return the errors in an IP address that must be written in its canonical form."""
    return strict_ip_errors(text) or _canonical_form_errors(text, str(parse_ip(text)))


def strict_cidr_errors(text: str) -> Sequence[str]:
    """Return the errors in a CIDR; leading zeros, IPv4-mapped IPv6 and host bits are refused."""
    plain = _strip_leading_zeros(text)
    network = parse_cidr(plain)
    address = parse_ip(plain.rpartition("/")[0])
    if network is None:
        return (CIDR_TEXT,)
    if plain != text:
        return ("must not have leading 0s in IP or prefix length",)
    if is_ipv4_mapped(address):
        return (MAPPED_CIDR,)
    if address != network.network_address:
        return ("must not have bits set beyond the prefix length",)
    return ()


def canonical_cidr_errors(text: str) -> Sequence[str]:
    """Return the errors in a CIDR that must be written in its canonical form."""
    return strict_cidr_errors(text) or _canonical_form_errors(text, str(parse_cidr(text)))


def _canonical_form_errors(text: str, form: str) -> Sequence[str]:
    return () if text == form else (f'must be in canonical form ("{form}")',)


def _strip_leading_zeros(text: str) -> str:
    return (_ZEROS_OF_PREFIX if ":" in text else _ZEROS).sub("", text)
