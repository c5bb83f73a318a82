"""Flags of `wherry up` as a settings file has them, and how two sets of them are merged. Pure.

`overlay_flags` merges two files. `merge_given_flags` applies the flags of `wherry install` to the
saved ones:

kept                     given                     result
enable: [ingress]        --enable dashboard        enable: [ingress, dashboard]
kubelet-arg: [a=1, b=1]  --kubelet-arg a=2         kubelet-arg: [b=1, a=2]
kubelet-arg: [a=1]       --kubelet-arg ''          (the key is removed)
enable: [helm, ingress]  --disable helm            enable: [ingress]
address: 10.0.0.1        --address 10.0.0.2        address: 10.0.0.2
"""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from wherry.api.errors import ConfigError
from wherry.api.yaml_text import encode_all

Values = dict[str, str | bool | list[str]]
"""The keys and values of a settings file; each value is the text of the command line."""
AUTO: Final = "auto"
"""The `--address` of a machine that detects its own."""
NOT_KEPT: Final = ("config", "ephemeral", "nodes", "runtime", "kubeconfig-context")
"""Flags of `wherry up` that make no sense for an installation."""
IDENTITY: Final = ("role", "runtime", "name", "address", "apiserver")
"""The flags that stay in `machine.yaml`, so that another `wherry join` can change them."""
_REPLACED: Final = ("role", "master", "apiserver")
_HEAD: Final = "# Flags of 'wherry up'. After a change: sudo wherry install"


def merge_given_flags(kept: Values, given: Values, addons: Collection[str] = ()) -> Values:
    """Return the saved flags `kept`, updated with the flags `given` to `wherry install`.

    Most list flags are extended, a FLAG=VALUE item replaces that of the same FLAG, and an empty
    value removes the setting.

    Raises:
        ConfigError: one of the `addons` is both enabled and disabled.
    """
    if off := set(as_list(given.get("disable"))).intersection(addons):
        if both := off.intersection(as_list(given.get("enable"))):
            raise ConfigError(f"--enable and --disable both name {min(both)}")
        kept = without_names(kept, "enable", off)
        given = without_names(given, "disable", off)
        if "ingress" in off:
            kept.pop("ingress", None)
    merged = dict(kept)
    for flag, value in given.items():
        old = kept.get(flag, [])
        if isinstance(value, list):
            stays = [] if "" in value or flag in _REPLACED or not isinstance(old, list) else old
            named = {_flag_name(each) for each in value}
            items = [
                *(each for each in stays if _flag_name(each) not in named),
                *filter(None, value),
            ]
            merged[flag] = (
                old if stays and is_same_list(items, stays) else list(dict.fromkeys(items))
            )
        else:
            merged[flag] = value
    return {flag: value for flag, value in merged.items() if value not in ("", [])}


def is_same_list(first: Sequence[str], second: Sequence[str]) -> bool:
    """Tell whether two values of a list flag mean the same.

    Order counts only among the items of one FLAG: the first `service-account-issuer` signs.
    """
    one, other = (sorted(dict.fromkeys(each), key=_flag_name) for each in (first, second))
    return one == other


def without_names(flags: Values, flag: str, names: Collection[str]) -> Values:
    """Return `flags` without these items of the list `flag`."""
    left = [name for name in as_list(flags.get(flag)) if name not in names]
    return {**flags, flag: left} if left else {k: v for k, v in flags.items() if k != flag}


def overlay_flags(below: Values, above: Values) -> Values:
    """Merge the flags of two files; `above` wins over `below`.

    The lists of `*-arg` flags are merged item by item: a FLAG=VALUE replaces only the same FLAG.
    """
    found = {**below, **above}
    for flag in below.keys() & above.keys():
        if flag.endswith("-arg"):
            first = as_list(below[flag])
            second = as_list(above[flag])
            named = set(map(_flag_name, second))
            found[flag] = [*(each for each in first if _flag_name(each) not in named), *second]
    return found


def overridden_settings(below: Values, above: Values) -> Iterator[str]:
    """Yield "FLAG VALUE" for each setting of `below` that is lost because `above` sets it too."""
    found = overlay_flags(below, above)
    for flag, value in below.items():
        kept = found[flag]
        if isinstance(value, list):
            yield from (f"{flag} {each}" for each in value if each not in as_list(kept))
        elif kept != value and (flag, kept) != ("address", AUTO):
            yield f"{flag} {value}"


def _flag_name(item: str) -> str:
    return item.lstrip("-").partition("=")[0]


def as_list(value: str | bool | list[str] | None) -> list[str]:  # noqa: FBT001  # a flag's value
    """Return the values of a repeatable flag; [] if `value` is not a list."""
    return value if isinstance(value, list) else []


def argument_values(values: Sequence[str], flag: str) -> list[str]:
    """Return all values of `flag` in `values`, a list of FLAG=VALUE."""
    return [each.partition("=")[2] for each in values if _flag_name(each) == flag]


def last_argument_value(values: Sequence[str], flag: str) -> str:
    """Return the last value of `flag` in `values`, a list of FLAG=VALUE; "" if there is none."""
    return next(reversed(argument_values(values, flag)), "")


def format_settings(flags: Values, before: str = "") -> str:
    """Format `flags` as `config.yaml`, with the comments of the old text `before` at the top."""
    comments = re.findall(r"(?m)(?:^|[ \t])(#.*)$", before) or [_HEAD]
    return "\n".join([*comments, encode_all([dict(sorted(flags.items()))], allow_unicode=True)])


def as_arguments(flags: Values) -> list[str]:
    """Format `flags` as a command line of `wherry up`."""
    arguments = []
    for flag, value in flags.items():
        if isinstance(value, str):
            arguments.append(f"--{flag}={value}")
        elif isinstance(value, list):
            arguments += [f"--{flag}={each}" for each in value]
        elif value:
            arguments.append(f"--{flag}")
    return arguments
