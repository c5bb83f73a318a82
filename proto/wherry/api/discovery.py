"""Reads aggregated discovery, and finds the kind that a user means by a word. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.kinds import Kind

AGGREGATED: Final = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
PATHS: Final = ("/api", "/apis")


@dataclass(frozen=True, slots=True)
class Served:
    """A kind that the cluster serves, with the names by which users may call it."""

    kind: Kind
    names: frozenset[str]
    verbs: frozenset[str] = frozenset()


def parse_served(document: bytes) -> Iterator[Served]:
    """Yield the kinds in an aggregated discovery document, preferred versions first."""
    for group in msgspec.json.decode(document).get("items", ()):
        name = group["metadata"].get("name") or ""
        for version in group["versions"]:
            for entry in version.get("resources", ()):
                if (entry.get("responseKind") or {}).get("kind"):  # else it only has subresources
                    yield _parse_discovery_entry(name, version["version"], entry)


def _parse_discovery_entry(group: str, version: str, entry: Mapping[str, Any]) -> Served:
    plural = entry["resource"]
    singular = entry.get("singularResource") or ""
    kind = Kind(
        group, version, entry["responseKind"]["kind"], plural, entry["scope"] == "Namespaced"
    )
    names = {plural, singular, kind.kind.lower(), *entry.get("shortNames", ())} - {""}
    if group:
        suffixes = (group, f"{version}.{group}")
        names |= {f"{name}.{suffix}" for name in (plural, singular) if name for suffix in suffixes}
    return Served(kind, frozenset(names), frozenset(entry.get("verbs") or ()))


def find_kind(word: str, served: Iterable[Served]) -> Kind:
    """Return the kind that a user means by `word`.

    Examples of such words are `pod`, `po`, `deployments.apps` and `deployments.v1.apps`.

    Raises:
        ConfigError: the cluster has no such kind.
    """
    wanted = word.lower()
    for each in served:
        if wanted in each.names:
            return each.kind
    raise ConfigError(f"the server doesn't have a resource type {word!r}")
