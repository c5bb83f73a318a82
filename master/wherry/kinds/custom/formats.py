"""The string formats that Kubernetes validates in custom resources; it ignores all others. Pure."""

import ipaddress
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from typing import Any, Final
from unicodedata import category
from urllib.parse import urlsplit

from wherry.api.duration import parse_duration
from wherry.kinds.rules import names
from wherry.kinds.schema import scalar

Format = Callable[[str], bool]


def _regex_format(pattern: str) -> Format:
    return lambda text: re.fullmatch(pattern, text, re.IGNORECASE | re.ASCII) is not None


def _parser_format(parse: Callable[[str], Any]) -> Format:
    def can_parse(text: str) -> bool:
        try:
            parse(text)
        except ValueError:
            return False
        return True

    return can_parse


def _all_formats(*tests: Format) -> Format:
    return lambda text: all(test(text) for test in tests)


def _any_format(*tests: Format) -> Format:
    return lambda text: any(test(text) for test in tests)


_HEX: Final = "[0-9a-f]"
_BYTE: Final = r"\s*(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)\s*"
_ADDRESS: Final = r'([^\s@<>(),;:"]+|"[^"]+")@[^\s@<>(),;:"]+'
_UNITS_S: Final = {
    "ns|nano.*": 1e-9,
    "[uµ]s|micro.*": 1e-6,
    "ms|milli.*": 1e-3,
    "s|sec.*": 1,
    "m|min.*": 60,
    "hr?|hour.*": 3600,
    "d|day.*": 86400,
    "wk?|week.*": 7 * 86400,
}
_AMOUNT: Final = r"(?<![0-9])([0-9]+)\s*([a-zµ]+)"


def parse_duration_s(text: str) -> float:
    """Parse a string of the OpenAPI format `duration` into seconds, or raise `ValueError`.

    Go's syntax is accepted, and so is any text with amounts in known units: `1 week, 2d`, `PT5M`.
    """
    with suppress(ValueError):
        return parse_duration(text)
    parts_s = [
        float(amount) * seconds
        for amount, unit in re.findall(_AMOUNT, text.lower())
        for pattern, seconds in _UNITS_S.items()
        if re.fullmatch(pattern, unit)
    ]
    if not parts_s:
        raise ValueError(f"unable to parse {text} as duration")
    return sum(parts_s)


_date: Final = _all_formats(_regex_format(r"\d{4}-\d\d-\d\d"), _parser_format(date.fromisoformat))
_time: Final = _regex_format(r"T([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d+)?(Z|[+-]\d\d:\d\d)")


def _uuid_format(version: str = _HEX, variant: str = _HEX) -> Format:
    groups = (f"{_HEX}{{8}}", f"{_HEX}{{4}}", f"{version}{_HEX}{{3}}", f"{variant}{_HEX}{{3}}")
    return _regex_format("-?".join((*groups, f"{_HEX}{{12}}")))


def _is_hostname(text: str) -> bool:
    """Check the format `hostname` as kube-openapi does.

    A single label may have a dash only in second place. Of several labels, the last must have
    letters only.
    """
    *labels, last = text.split(".")
    if len(text.encode()) > 255 or any(len(label.encode()) > 63 for label in (*labels, last)):
        return False
    if not labels:
        return _is_word(last[:1] + last[1:].removeprefix("-"))
    return (
        len(last) > 1
        and last.isalpha()
        and all(label.strip("-") == label and _is_word(label.replace("-", "")) for label in labels)
    )


def _is_word(text: str) -> bool:
    """Tell whether a text is not empty and has only letters, symbols and ASCII digits."""
    return bool(text) and all(each in "0123456789" or category(each)[0] in "LS" for each in text)


def _allow_leading_zeros(parse: Callable[[str], Any]) -> Format:
    """Wrap an IP parser so that it accepts leading zeros in IPv4, as Go did before 1.17."""
    return _parser_format(
        lambda text: parse(re.sub(r"(?<![0-9a-fA-F])0{1,40}(?=[0-9]{1,40}(?:[./]|$))", "", text))
    )


def _check_uri(text: str) -> None:
    """Raise `ValueError` if Go's `ParseRequestURI` would refuse the URI's host or path."""
    parts = urlsplit(text)
    host = parts.netloc.rpartition("@")[2] if parts.scheme else ""
    if re.search(r"[ \\^`{|}]", host) or re.search(r"%(?![0-9a-fA-F]{2})", parts.path):
        raise ValueError(text)


def _is_mac_address(text: str) -> bool:
    """Tell whether `text` is a MAC address of 6, 8 or 20 bytes, split by `:`, `-` or `.`."""
    return any(
        len(groups := text.split(mark)) * digits in (12, 16, 40)
        and all(map(_regex_format(f"{_HEX}{{{digits}}}"), groups))
        for mark, digits in ((":", 2), ("-", 2), (".", 4))
    )


def _isbn_format(pattern: str, weights: tuple[int, ...], modulus: int) -> Format:
    def is_isbn(text: str) -> bool:
        digits = re.sub(r"[\s-]", "", text)
        if not re.fullmatch(pattern, digits):
            return False
        values = map("0123456789X".index, digits)
        return sum(v * weight for v, weight in zip(values, weights, strict=True)) % modulus == 0

    return is_isbn


def _is_credit_card(text: str) -> bool:
    """Tell whether `text` is a credit card number: 13 to 16 digits with a valid Luhn checksum."""
    digits = [int(digit) for digit in reversed(re.sub("[^0-9]", "", text))]
    total = sum(digits[::2]) + sum(sum(divmod(2 * digit, 10)) for digit in digits[1::2])
    return 13 <= len(digits) <= 16 and total % 10 == 0


_isbn10: Final = _isbn_format("[0-9]{9}[0-9X]", tuple(range(1, 11)), 11)
_isbn13: Final = _isbn_format("[0-9]{13}", (1, 3) * 6 + (1,), 10)
FORMATS: Final[dict[str, Format]] = {
    "bsonobjectid": _regex_format(f"{_HEX}{{24}}"),
    "byte": _all_formats(bool, _parser_format(scalar.normalize_base64)),
    "cidr": _all_formats(
        _regex_format(r"[^%/]+/\d+"), _allow_leading_zeros(ipaddress.ip_interface)
    ),
    "creditcard": _is_credit_card,
    "date": _date,
    "datetime": lambda text: _date(text[:10]) and _time(text[10:]),
    "duration": _parser_format(parse_duration_s),
    "email": _regex_format(f"{_ADDRESS}|[^<>]*<{_ADDRESS}>"),
    "hexcolor": _regex_format(f"#?({_HEX}{{3}}){{1,2}}"),
    "hostname": _is_hostname,
    "ipv4": _all_formats(lambda text: "." in text, _allow_leading_zeros(ipaddress.ip_address)),
    "ipv6": _all_formats(_regex_format("[^%]+"), _parser_format(ipaddress.IPv6Address)),
    "isbn": _any_format(_isbn10, _isbn13),
    "isbn10": _isbn10,
    "isbn13": _isbn13,
    "k8slongname": lambda text: not names.dns1123_subdomain_errors(text),
    "k8sshortname": lambda text: not names.dns1123_label_errors(text),
    "mac": _is_mac_address,
    "password": lambda _: True,
    "rgbcolor": _regex_format(rf"rgb\({_BYTE},{_BYTE},{_BYTE}\)"),
    "ssn": _regex_format(r"\d{3}[- ]\d\d[- ]\d{4}"),
    "uri": _all_formats(
        _regex_format(r"(/|[a-z][-+.a-z0-9]*:)[^\x00-\x1f\x7f]*"), _parser_format(_check_uri)
    ),
    "uuid": _uuid_format(),
    "uuid3": _uuid_format("3"),
    "uuid4": _uuid_format("4", "[89ab]"),
    "uuid5": _uuid_format("5", "[89ab]"),
}
"""The checks of string formats, by the format's name without dashes: `date-time` is `datetime`."""
_OF_NUMBERS: Final = {"integer": ("int32", "int64"), "number": ("float", "double")}


def is_known_format(typ: str, name: str) -> bool:
    """Tell whether Kubernetes recognises the OpenAPI format `name` for the schema type `typ`."""
    if typ in ("", "string"):
        return name.replace("-", "") in FORMATS
    return name in _OF_NUMBERS.get(typ, ())
