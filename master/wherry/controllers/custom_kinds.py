"""The custom kinds that controllers know, from the cache of CustomResourceDefinitions. Pure."""

from collections.abc import Iterable
from functools import cache
from typing import Final

from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, Kind
from wherry.api.objects import Condition, ObjectMeta, View
from wherry.control.framework import Caches

EVERY_CUSTOM_KIND: Final = Kind("*", "*", "*", "*")
"""As the kind of a `Source`: the objects of all custom and aggregated kinds, as `CustomObject`."""
GROUP_KIND: Final = "groupKind"


@cache
def _builtin_resource_names() -> frozenset[str]:
    from wherry.kinds.catalogue import BUILT_IN  # slow, and `kubectl why` needs only the views

    return frozenset(kind.qualified for kind in BUILT_IN)


class CustomObject(View, frozen=True):
    """An object of any custom kind."""

    metadata: ObjectMeta = ObjectMeta()
    api_version: str = ""
    kind: str = ""


class UnservedObject(CustomObject, frozen=True):
    """A custom object that is dropped from the cache because its kind is no longer served.

    This is not a deletion: the object may still be in the store.
    """


class _CrdNames(View, frozen=True):
    plural: str = ""
    kind: str = ""


class _CrdVersion(View, frozen=True):
    name: str = ""
    served: bool = False
    storage: bool = False


class _CrdSpec(View, frozen=True):
    group: str = ""
    scope: str = ""
    names: _CrdNames = _CrdNames()
    versions: tuple[_CrdVersion, ...] = ()


class _CrdStatus(View, frozen=True):
    conditions: tuple[Condition, ...] = ()


class CrdView(View, frozen=True):
    """A CustomResourceDefinition without its schemas."""

    metadata: ObjectMeta = ObjectMeta()
    spec: _CrdSpec = _CrdSpec()
    status: _CrdStatus = _CrdStatus()

    def usable_kind(self, preferred: str = "") -> Kind | None:
        """Return the custom kind, or None unless it is established and has a served version.

        The version is `preferred` if that is served, and otherwise preferably the storage version,
        which needs no conversion webhook.
        """
        spec = self.spec
        conditions = self.status.conditions
        versions = [each for each in spec.versions if each.served]
        established = any((c.type, c.status) == ("Established", "True") for c in conditions)
        if not (versions and established) or self.metadata.name in _builtin_resource_names():
            return None
        best = max(versions, key=lambda each: (each.name == preferred, each.storage))
        return Kind(
            spec.group, best.name, spec.names.kind, spec.names.plural, spec.scope != "Cluster"
        )


def group_kind(api_version: str, kind: str) -> str:
    """Return `group/Kind`, such as `example.com/Widget`, which names a kind without its version."""
    return f"{api_version.rpartition('/')[0]}/{kind}"


def group_kind_index(definition: CrdView) -> Iterable[str]:
    """Return the index key `group/Kind` of a CustomResourceDefinition; none if it is not served."""
    kind = definition.usable_kind()
    return () if kind is None else (group_kind(kind.api_version, kind.kind),)


def list_custom_kinds(caches: Caches) -> list[Kind]:
    """Return all custom kinds that are served."""
    return [
        kind for each in caches[CUSTOM_RESOURCE_DEFINITION].values() if (kind := each.usable_kind())
    ]


def find_custom_kind(caches: Caches, name: str, version: str = "") -> Kind | None:
    """Return the custom kind `name` (`group/Kind`), or None if it is not served.

    The result has `version` if that is served, otherwise the version that the informer watches.
    """
    found: Iterable[CrdView] = caches[CUSTOM_RESOURCE_DEFINITION].by_index(GROUP_KIND, name)
    return next((each.usable_kind(version) for each in found), None)


def referenced_kind(caches: Caches, api_version: str, kind: str) -> Kind | None:
    """Return the custom kind that an object reference names, or None if it is not served.

    The result has the reference's version if that version is served.
    """
    return find_custom_kind(caches, group_kind(api_version, kind), api_version.rpartition("/")[2])
