"""The flags of `wherry up` that an installation keeps in `config.yaml`. Pure.

`wherry up` reads `machine.yaml`, and then `config.yaml`, which wins (`combine`). `wherry install`
moves all but the machine's identity from the first into the second, and adds its own flags (`merge`):

kept                     given                     result
enable: [ingress]        --enable dashboard        enable: [ingress, dashboard]
kubelet-arg: [a=1, b=1]  --kubelet-arg a=2         kubelet-arg: [b=1, a=2]
kubelet-arg: [a=1]       --kubelet-arg ''          (the key is removed)
address: 10.0.0.1        --address 10.0.0.2        address: 10.0.0.2
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import yaml

from wherry.machine.backup.contents import OUTSIDE, Flags
from wherry.machine.install import paths

NOT_KEPT: Final = ("config", "ephemeral", "nodes", "runtime", "kubeconfig-context")
"""Flags of `wherry up` that make no sense for an installation."""
IDENTITY: Final = ("role", "runtime", "name", "address", "apiserver")
"""The flags that stay in `machine.yaml`, so that another `wherry join` can change them."""
_REPLACED: Final = ("role", "master", "apiserver")
_HEAD: Final = "# Flags of 'wherry up'. After a change: sudo wherry install"


def merge(kept: Flags, given: Flags) -> Flags:
    """Return the saved flags `kept`, updated with the flags `given` to `wherry install`.

    Most list flags are extended, a FLAG=VALUE item replaces that of the same FLAG, and an empty
    value removes the setting.
    """
    merged = dict(kept)
    for flag, value in given.items():
        old = kept.get(flag, [])
        if isinstance(value, list):
            stays = [] if "" in value or flag in _REPLACED or not isinstance(old, list) else old
            named = {_name(each) for each in value}
            items = [*(each for each in stays if _name(each) not in named), *filter(None, value)]
            merged[flag] = old if set(items) == set(stays) and stays else list(dict.fromkeys(items))
        else:
            merged[flag] = value
    return {flag: value for flag, value in merged.items() if value not in ("", [])}


def combine(below: Mapping[str, Any], above: Mapping[str, Any]) -> dict[str, Any]:
    """Merge the flags of two files; `above` wins over `below`.

    The lists of `*-arg` flags are merged item by item: a FLAG=VALUE replaces only the same FLAG.
    """
    found = {**below, **above}
    for flag in filter(_holds_arguments, below.keys() & above.keys()):
        named = set(map(_name, above[flag]))
        found[flag] = [*(each for each in below[flag] if _name(each) not in named), *above[flag]]
    return found


def overridden(below: Mapping[str, Any], above: Mapping[str, Any]) -> Iterator[str]:
    """Yield "FLAG VALUE" for each setting of `below` that is lost because `above` sets it too."""
    found = combine(below, above)
    for flag, value in below.items():
        kept, spelled = found[flag], flag.replace("_", "-")
        if isinstance(value, list):
            yield from (f"{spelled} {each}" for each in value if each not in kept)
        elif kept != value and (flag, kept) != ("address", "auto"):
            yield f"{spelled} {value}"


def _holds_arguments(flag: str) -> bool:
    return flag.endswith(("-arg", "_arg"))


def _name(item: str) -> str:
    return item.lstrip("-").partition("=")[0]


def adopted(flags: Flags) -> Flags:
    """Convert the flags of a `wherry up` that was started without the installer into settings.

    Flags in `NOT_KEPT` are dropped, and so is a `--master` that only names this machine.
    """
    found = {flag: value for flag, value in flags.items() if flag not in NOT_KEPT}
    if found.get("master") == [f"{found.get('name')}={found.get('address')}"]:
        del found["master"]  # the default, which then follows a new --address
    return found


def of_last_start(flags: Flags, *, ran_pods: bool) -> Flags:
    """Convert the flags saved by `wherry up` or `wherry restore` into an installation's settings.

    Unless real pods ran here (`ran_pods`), the runtime endpoint and a loopback address are dropped.
    """
    dropped = ["data-dir"]
    if not ran_pods:  # the runtime was another machine's, and loopback was enough for hollow nodes
        dropped.append("runtime-endpoint")
        if flags.get("address") == "127.0.0.1":
            dropped.append("address")
    return {flag: value for flag, value in adopted(flags).items() if flag not in dropped}


def complete(flags: Flags, *, address: str, joined: Mapping[str, object] | None) -> Flags:
    """Return `flags` plus an installation's defaults: CRI, its own containerd, /var/lib/wherry.

    Args:
        flags: The merged settings.
        address: The default for a machine that has not joined.
        joined: What `machine.yaml` says of role, name and address, on a machine that has joined.
            These stay there alone.
    """
    found: Flags = {"runtime-endpoint": paths.OWN_ENDPOINT, **flags, "runtime": "cri"}
    found.setdefault("data-dir", str(paths.DATA))
    if joined is None and address:
        found.setdefault("address", address)
    found = {flag: value for flag, value in found.items() if (joined or {}).get(flag) != value}
    certs = f"registry-config-path={paths.CERTS}"  # containerd 2 does not tell the agent
    restored = f"registry-config-path={found['data-dir']}/{OUTSIDE}{paths.CERTS}"  # only a copy
    others = [each for each in as_list(found.get("kubelet-arg")) if each not in (certs, restored)]
    if found["runtime-endpoint"] == paths.OWN_ENDPOINT:
        others.insert(0, certs)
    return merge({**found, "kubelet-arg": others}, {})


def as_list(value: str | bool | list[str] | None) -> list[str]:  # noqa: FBT001  # a flag's value
    """Return the values of a repeatable flag; [] if `value` is not a list."""
    return value if isinstance(value, list) else []


def argument(values: Sequence[str], flag: str) -> str:
    """Return the last value of `flag` in `values`, a list of FLAG=VALUE; "" if there is none."""
    return next((each.partition("=")[2] for each in values[::-1] if _name(each) == flag), "")


def format_settings(flags: Flags, before: str = "") -> str:
    """Format `flags` as `config.yaml`, with the comments of the old text `before` at the top."""
    comments = re.findall(r"(?m)(?:^|[ \t])(#.*)$", before) or [_HEAD]
    return "\n".join([*comments, yaml.safe_dump(flags, allow_unicode=True)])
