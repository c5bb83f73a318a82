"""`AdmissionView`: the registry's interface by which admission plugins read other objects."""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from wherry.api import Object
from wherry.apiserver.access.authentication.authenticator import ObjectLookup
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.resource import Resource

T = TypeVar("T")


class AdmissionView(ObjectLookup, Protocol):
    """Read access to the cluster's objects for admission plugins, mostly from the watch caches."""

    @property
    def catalogue(self) -> Catalogue:
        """The kinds that are served."""
        ...

    @property
    def authorizer(self) -> Authorizer:
        """The Node and RBAC authorizers."""
        ...

    def list_cached(self, resource: Resource) -> Sequence[CacheEntry]:
        """Return all objects of a resource from the watch cache, which may be behind the store."""
        ...

    def list_parsed(self, resource: Resource, parse: Callable[[Object], T]) -> Sequence[T]:
        """Return `parse(obj)` for each cached object of a resource, in the order of their names.

        The result is computed again only after an object of the resource has changed.
        """
        ...

    def get_cached(self, resource: Resource, namespace: str, name: str) -> CacheEntry | None:
        """Return an object from the watch cache, None if the cache does not have it."""
        ...

    def list_in_namespace(self, resource: Resource, namespace: str) -> Sequence[CacheEntry]:
        """Return a namespace's objects of a kind, as the cache has them."""
        ...

    async def wait_for_cache_sync(self) -> None:
        """Wait until the cache has every write that was acknowledged before the call."""
        ...

    def served_versions(self, resource: Resource) -> Sequence[Resource]:
        """Return every version in which the objects of a request's resource are served."""
        ...

    async def decode_in_version(
        self, resource: Resource, entries: Sequence[CacheEntry]
    ) -> list[Object]:
        """Return stored objects as a client reads them in the version of `resource`."""
        ...

    async def convert(self, obj: Object, source: Resource, target: Resource) -> Object:
        """Convert an object to another served version of its kind, without changing `obj`."""
        ...
