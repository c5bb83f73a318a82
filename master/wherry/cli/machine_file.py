"""`machine.yaml`: defaults of `wherry up`, written by `wherry join`. Pure.

Its keys are flags of `wherry up`. It is written last: where it is, joining was complete.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import yaml

from wherry.cli.layout import Host
from wherry.cli.plan import at

FILE_NAME = "machine.yaml"
_HEAD = "# Written by 'wherry join': defaults of 'wherry up --data-dir' with this directory.\n"


@dataclass(frozen=True, slots=True)
class JoinedMachine:
    """A machine of a cluster.

    Attributes:
        host: Who it is.
        apiservers: gRPC doors (HOST:PORT) of the masters; a master asks its store for them.
        roles: `node`, `master` or both.
        flags: Further flags of `wherry up`: those that all masters have.
    """

    host: Host
    apiservers: tuple[str, ...]
    roles: tuple[str, ...] = ("node",)
    flags: Mapping[str, str | int] = field(default_factory=dict)


def format_machine(machine: JoinedMachine) -> bytes:
    """Write the file."""
    values: dict[str, Any] = {
        "role": list(machine.roles),
        "runtime": "cri",
        "name": machine.host.name,
        "address": machine.host.address,
        **({"apiserver": list(machine.apiservers)} if machine.apiservers else {}),
        **machine.flags,
    }
    return (_HEAD + yaml.safe_dump(values, sort_keys=False)).encode()


def with_flag(data: bytes, flag: str, value: str) -> bytes:
    """Return a complete file with one flag set."""
    return (_HEAD + yaml.safe_dump({**yaml.safe_load(data), flag: value}, sort_keys=False)).encode()


def parse_machine(data: bytes) -> JoinedMachine | None:
    """Read the file; None where it is not there (b"") or is not ours."""
    try:
        values: Any = yaml.safe_load(data)
    except yaml.YAMLError:
        return None
    if not isinstance(values, dict):
        return None
    doors, roles = values.pop("apiserver", []), values.pop("role", ["node"])
    name, address = values.pop("name", ""), values.pop("address", "")
    if not name or not address or not isinstance(doors, list) or not isinstance(roles, list):
        return None
    if not doors and "master" not in roles:
        return None
    flags = {str(k): v for k, v in values.items() if k != "runtime" and isinstance(v, str | int)}
    host = Host(str(name), str(address))
    return JoinedMachine(host, tuple(map(str, doors)), tuple(map(str, roles)), flags)


def doors(addresses: Sequence[str], port: int, *, first: str) -> tuple[str, ...]:
    """Return the gRPC doors of the masters at `addresses`, that at `first` leading.

    Where no addresses are published (a master on loopback) `first` is all there is.
    """
    ordered = sorted(set(addresses), key=lambda a: (a != first, a)) or [first]
    return tuple(at(a, port) for a in ordered)


def addresses_of(endpoints: Mapping[str, Any]) -> list[str]:
    """Return the addresses of an Endpoints object: for that of Service `kubernetes`, the masters."""
    return [
        entry["ip"]
        for subset in endpoints.get("subsets") or ()
        for entry in subset.get("addresses") or ()
    ]
