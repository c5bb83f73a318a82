"""Annotations for Traefik and other controllers, and those with ingress-nginx's older prefix. Pure.

They come with the files of an earlier cluster. Only those that choose between HTTP and HTTPS, or
say how a path is matched, have an effect. `protection/keys.py` judges the others.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from wherry.addons.ingress import input_validation
from wherry.addons.ingress.protection import keys
from wherry.addons.ingress.routing_table import PathType

PREFIX: Final = "nginx.ingress.kubernetes.io/"
_FOREIGN: Final = re.compile(
    r"(?:(?:[a-z]+\.)?ingress\.kubernetes\.io/|traefik\.(?:frontend|backend)\.|nginx\.(?:org|com)/"
    r"|haproxy\.(?:org|com)/|haproxy-ingress\.github\.io/|konghq\.com/|projectcontour\.io/"
    r"|kubernetes\.io/ingress\.(?=allow-http))(.+)"
)
_TO_HTTPS: Final = re.compile(
    r"(force-)?ssl-(temporary-)?redirect|redirect-to-https|redirect-entry-point|router\.tls"
)
_MATCHERS: Final[dict[str, PathType]] = {"Path": "exact", "PathRegexp": "regex-prefix"}


@dataclass(slots=True)
class ForeignAnnotations:
    """The effect of an Ingress's annotations for other controllers, such as Traefik.

    `handled` has the keys that have their effect, and `ignored` those of known controllers that
    have none.
    """

    https_only: bool = False
    http_only: bool = False
    may_redirect: bool = True
    implementation_specific: PathType | None = None
    ignored: list[str] = field(default_factory=list)
    handled: set[str] = field(default_factory=set)


def parse_foreign(annotations: Mapping[str, str]) -> ForeignAnnotations:
    """Parse an Ingress's annotations for controllers other than today's ingress-nginx."""
    found = ForeignAnnotations()
    for key, text in sorted(annotations.items()):
        named = _FOREIGN.fullmatch(key)
        value = text.strip()
        if key.startswith(PREFIX):
            continue
        name = named[1] if named else key.rpartition("/")[2]
        if annotations.get(PREFIX + name, "").strip() == value != "":
            found.handled.add(key)  # charts write one setting for several controllers
        elif named and _apply(found, key, name, value):
            found.handled.add(key)
        elif named:
            found.ignored.append(key)
    return found


def _apply(found: ForeignAnnotations, key: str, name: str, value: str) -> bool:
    """Give one annotation its effect in `found`; return False if it has none."""
    off = input_validation.is_off(value)
    if _TO_HTTPS.fullmatch(name):
        found.https_only |= not off
        found.may_redirect &= not (name == "ssl-redirect" and value and off)
    elif name == "allow-http":
        found.https_only |= bool(value) and off
    elif keys.names_entry_points(key) and not keys.asks_for_protection(key, value):
        if names := set(input_validation.split_list(value)):
            found.https_only |= not names & keys.PLAIN_ENTRY_POINTS
            found.http_only = not names & keys.SECURE_ENTRY_POINTS
    elif name == "router.pathmatcher":
        found.implementation_specific = _MATCHERS.get(value)
    else:
        return False
    return True
