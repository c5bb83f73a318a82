"""Warnings that several kinds share: deprecated node labels, addresses, fractions of a byte."""

from collections.abc import Iterable
from math import ceil
from typing import Final

from wherry.api import Object
from wherry.kinds.rules import names
from wherry.kinds.rules.formats import is_ipv4_mapped, parse_ip, quantity_value

DEPRECATED_NODE_LABELS: Final = {
    "beta.kubernetes.io/arch": 'deprecated since v1.14; use "kubernetes.io/arch" instead',
    "beta.kubernetes.io/os": 'deprecated since v1.14; use "kubernetes.io/os" instead',
    "failure-domain.beta.kubernetes.io/region": (
        'deprecated since v1.17; use "topology.kubernetes.io/region" instead'
    ),
    "failure-domain.beta.kubernetes.io/zone": (
        'deprecated since v1.17; use "topology.kubernetes.io/zone" instead'
    ),
    "beta.kubernetes.io/instance-type": (
        'deprecated since v1.17; use "node.kubernetes.io/instance-type" instead'
    ),
    "node-role.kubernetes.io/master": 'use "node-role.kubernetes.io/control-plane" instead',
}


def node_label_warnings(path: str, keys: Iterable[str]) -> list[str]:
    """Warn of the deprecated node labels among `keys`; `{key}` in `path` stands for the label."""
    return [
        f"{path.format(key=key)}: {DEPRECATED_NODE_LABELS[key]}"
        for key in keys
        if key in DEPRECATED_NODE_LABELS
    ]


def node_selector_term_warnings(path: str, term: Object) -> list[str]:
    """Warn of deprecated node labels in the `matchExpressions` of a term or selector."""
    return [
        f"{path}.matchExpressions[{index}].key: {key} is {DEPRECATED_NODE_LABELS[key]}"
        for index, requirement in enumerate(term.get("matchExpressions", ()))
        if (key := requirement.get("key", "")) in DEPRECATED_NODE_LABELS
    ]


def label_value_warnings(path: str, term: Object) -> list[str]:
    """Warn of values in `matchExpressions` that no label can have."""
    return [
        f"{path}.matchExpressions[{index}].values[{at}]: {value} is invalid, {why}"
        for index, requirement in enumerate(term.get("matchExpressions", ()))
        for at, value in enumerate(requirement.get("values", ()))
        for why in names.label_value_errors(value)
    ]


def address_warnings(path: str, text: str) -> list[str]:
    """Warn of an IPv6 address or CIDR that is not in its canonical form."""
    written, slash, length = text.partition("/")
    address = parse_ip(written) if ":" in text else None
    if address is None or is_ipv4_mapped(address) or str(address) == written:
        return []
    what = "CIDR value" if slash else "address"
    canonical = f"{address}{slash}{length}"
    return [f'{path}: IPv6 {what} "{text}" should be in RFC 5952 canonical format ("{canonical}")']


def address_list_warnings(path: str, texts: Iterable[str]) -> list[str]:
    """Return `address_warnings` for each address of a list."""
    return [
        warning
        for index, text in enumerate(texts)
        for warning in address_warnings(f"{path}[{index}]", text)
    ]


def fractional_byte_warnings(
    path: str, resources: Object, of_bytes: Iterable[str] = ("memory", "ephemeral-storage")
) -> list[str]:
    """Warn of an amount such as `512m`, where `512Mi` was probably meant."""
    return [
        f'{path}[{name}]: fractional byte value "{resources[name]}" is invalid, must be an integer'
        for name in of_bytes
        if name in resources
        and str(resources[name])[-1:] in "mun"
        and ceil(quantity_value(resources[name]) * 1000) % 1000
    ]


def claim_spec_warnings(path: str, spec: Object) -> list[str]:
    """Warn of fractions of a byte in the spec of a PVC, or of its template."""
    resources = spec.get("resources", {})
    return [
        warning
        for part in ("requests", "limits")
        for warning in fractional_byte_warnings(
            f"{path}.resources.{part}", resources.get(part, {}), ("storage",)
        )
    ]
