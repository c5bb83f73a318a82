"""Manifest files: text to objects, and which objects a changed file no longer names. Pure.

web.yaml    line 1   v1 Namespace shop
line 5   apps/v1 Deployment shop/web
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import orjson

from wherry.api.errors import UnreadableError
from wherry.api.kinds import Kind
from wherry.api.yaml_text import Document, decode_all
from wherry.kinds.catalogue import BUILT_IN
from wherry.process.text import decode

_KINDS: Final = {(kind.api_version, kind.kind): kind for kind in BUILT_IN}
_GROUPS: Final = frozenset(kind.group for kind in BUILT_IN)
CustomKinds = Callable[[str, str], Kind | None]
"""Finds a custom kind by apiVersion and kind; in another version if that one is not served."""


def no_custom_kinds(_api_version: str, _kind: str) -> None:
    """Find none."""


class ManifestError(ValueError):
    """The file cannot be applied; the message begins with the line."""


@dataclass(frozen=True, slots=True, eq=False)
class Identity:
    """Which object, in whichever version. A custom kind that is not served has no plural."""

    kind: Kind
    namespace: str
    name: str

    @property
    def _key(self) -> tuple[str, ...]:
        return self.kind.group, self.kind.kind, self.namespace, self.name

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Identity) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __str__(self) -> str:
        """Return `apps/v1 Deployment shop/web`."""
        place = f"{self.namespace}/" if self.namespace else ""
        return f"{self.kind.api_version} {self.kind.kind} {place}{self.name}"


@dataclass(frozen=True, slots=True)
class Manifest:
    """An object of a file, and the line on which its document begins."""

    identity: Identity
    body: dict[str, Any]
    line: int


def parse(data: bytes, custom: CustomKinds = no_custom_kinds) -> list[Manifest]:
    """Return the objects of a YAML or JSON file, Namespaces first.

    Raises:
        ManifestError: the file cannot be read, or a document is no object of a possible kind.
    """
    try:
        documents = decode_all(_as_yaml(decode(data)))
    except UnreadableError as error:
        raise ManifestError(error.message.removeprefix("yaml: ")) from error
    except ValueError as error:
        raise ManifestError(str(error)) from error
    found = [
        _manifest(obj, document.line, custom)
        for document in documents
        if document.value is not None
        for obj in _objects(document)
    ]
    return sorted(found, key=lambda each: each.identity.kind.kind != "Namespace")


def _as_yaml(text: str) -> bytes:
    """Return a text as it is, or JSON in a form that is YAML too: that forbids indentation by tabs."""
    if text.lstrip().startswith("{"):
        try:
            return orjson.dumps(orjson.loads(text))
        except (ValueError, TypeError):  # it is YAML, or broken: the reader says where
            pass
    return text.encode()


def _objects(document: Document) -> Iterator[Any]:
    """Yield the document's object, or those of its List."""
    if document.duplicates:
        raise ManifestError(document.duplicates[0])
    value = document.value
    if (
        isinstance(value, dict)
        and str(value.get("kind")).endswith("List")
        and isinstance(value.get("items"), list)
    ):
        yield from value["items"]
    else:
        yield value


def _kind(api_version: str, name: str, custom: CustomKinds) -> Kind | None:
    """Return a kind; without a plural if it is not served, but a definition may still come."""
    group, _, version = api_version.rpartition("/")
    found = _KINDS.get((api_version, name)) or custom(api_version, name)
    if found is not None:
        return found if found.version == version else replace(found, version=version, plural="")
    return Kind(group, version, name, "") if "." in group and group not in _GROUPS else None


def no_matches(line: int, api_version: str, kind: str) -> str:
    """Say that a kind is not served, as kubectl does."""
    return f'line {line}: no matches for kind "{kind}" in version "{api_version}"'


def _manifest(obj: Any, line: int, custom: CustomKinds) -> Manifest:
    if not isinstance(obj, dict):
        raise ManifestError(f"line {line}: expected an object with apiVersion, kind and metadata")
    version, kind_name = obj.get("apiVersion"), obj.get("kind")
    if not (isinstance(version, str) and isinstance(kind_name, str)):
        raise ManifestError(f"line {line}: apiVersion and kind are required")
    kind = _kind(version, kind_name, custom)
    if kind is None:
        raise ManifestError(no_matches(line, version, kind_name))
    meta = obj.get("metadata")
    name, namespace = (
        (meta.get("name"), meta.get("namespace") or "default")
        if isinstance(meta, dict)
        else ("", "")
    )
    if name in (None, ""):
        raise ManifestError(f"line {line}: {kind_name}: metadata.name is required")
    if not (isinstance(name, str) and isinstance(namespace, str)):
        raise ManifestError(
            f"line {line}: {kind_name}: metadata.name and metadata.namespace must be texts: "
            "put them in quotes"
        )
    return Manifest(Identity(kind, namespace if kind.namespaced else "", name), obj, line)


def to_text(applied: Mapping[Identity, str]) -> str:
    """Return the record of applied objects, a line each, with their uids."""
    return "\n".join(f"{identity} {uid}" for identity, uid in applied.items())


def from_text(text: str, custom: CustomKinds) -> dict[Identity, str]:
    """Read what `to_text` wrote; lines that make no sense are left out."""
    found = {}
    for line in text.splitlines():
        version, kind_name, path, uid, *_ = [*line.split(" "), "", "", ""]
        kind = _kind(version, kind_name, custom) if uid else None
        if kind is not None:
            namespace, _, name = path.rpartition("/")
            found[Identity(kind, namespace, name)] = uid
    return found
