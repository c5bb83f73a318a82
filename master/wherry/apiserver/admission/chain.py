"""Runs the admission plugins, which may change or refuse an object before it is stored.

    mutate (every plugin) -> again, if a webhook or policy changed the object
    -> the kind's validation -> validate (every plugin) -> one transaction

A plugin that decided by *another* object (a Namespace) adds a guard: the transaction fails if that
object has changed, and the request is admitted again. So no pod is created in a namespace that
began to terminate a moment ago.
"""

from collections.abc import Callable, Hashable, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Any, ClassVar, Final, Protocol, TypeVar

import msgspec

from wherry.api.errors import ForbiddenError
from wherry.api.kinds import Kind
from wherry.apiserver import refusal
from wherry.apiserver.access.authentication.authenticator import Lookup
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.cache.storage import Entry
from wherry.apiserver.plan import Guard
from wherry.apiserver.verbs import Action, Context, DeleteOptions, User
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.resource import Resource

Object = dict[str, Any]
T = TypeVar("T")
_CONFIGURATION_GROUP: Final = "admissionregistration.k8s.io"


class Operation(StrEnum):
    """What the request does. A binding, an eviction and a token are a CREATE of that subresource."""

    CREATE = "CREATE"
    UPDATE = "UPDATE"
    DELETE = "DELETE"
    CONNECT = "CONNECT"


class Request(msgspec.Struct):
    """One attempt of a request.

    Attributes:
        operation: What it does.
        ctx: User, dry run, warnings and audit annotations.
        action: What it is about. The name of a creation may be the object's `generateName`.
        object: The new object, or the body of the subresource (Scale, Eviction); {} for DELETE. An
            update's object may share parts with `old`.
        old: The stored object of an UPDATE or DELETE.
        fresh: An earlier attempt, which relied on the caches, has failed.
        settle: Applies schema and defaults to a mutated object; None if it may not be mutated.
        deletion: The options of a DELETE.
        memory: What plugins remember for all attempts of the request.
        guards: Conditions that plugins add to the transaction.
        mutated: A webhook or policy has changed the object.
        round: 1 during reinvocation, else 0.
    """

    operation: Operation
    ctx: Context
    action: Action
    object: Object = msgspec.field(default_factory=dict)
    old: Object | None = None
    fresh: bool = False
    settle: Callable[[Object], Object] | None = None
    deletion: DeleteOptions | None = None
    memory: dict[Hashable, Any] = msgspec.field(default_factory=dict)
    guards: list[Guard] = msgspec.field(default_factory=list)
    mutated: bool = False
    round: int = 0
    _outputs: dict[Hashable, Object] = msgspec.field(default_factory=dict)

    @property
    def user(self) -> User:
        """The user of the request."""
        return self.ctx.user

    def warn(self, text: str) -> None:
        """Add a Warning header to the answer, once."""
        if text not in self.ctx.warnings:
            self.ctx.warnings.append(text)
            self.ctx.advice.append(text)

    def annotate(self, key: str, value: str) -> None:
        """Add an annotation to the audit event."""
        self.ctx.annotations[key] = value

    def forbidden(self, why: str) -> ForbiddenError:
        """Return the error `pods "x" is forbidden: why`."""
        return refusal.forbidden(self.action.resource, self.action.name, why)

    def may_reinvoke(self, mutator: Hashable) -> None:
        """Note that a webhook or policy with `reinvocationPolicy: IfNeeded` has just run."""
        self._outputs[mutator] = copy_json(self.object)

    def is_due(self, mutator: Hashable) -> bool:
        """Tell whether a webhook or policy runs: in round 1 only if others have changed its result."""
        return not self.round or self._outputs.get(mutator, self.object) != self.object


class View(Lookup, Protocol):
    """What plugins see of the cluster."""

    @property
    def catalogue(self) -> Catalogue:
        """The kinds that are served."""
        ...

    @property
    def authorizer(self) -> Authorizer:
        """Decides who may do what."""
        ...

    def known(self, resource: Resource) -> Sequence[Entry]:
        """Return all objects of a kind, as the cache has them: perhaps not the newest."""
        ...

    def parsed(self, resource: Resource, parse: Callable[[Object], T]) -> Sequence[T]:
        """Return `parse` of each known object, by name; computed once for each change of the kind."""
        ...

    def cached(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        """Return an object if the cache has it."""
        ...

    def within(self, resource: Resource, namespace: str) -> Sequence[Entry]:
        """Return a namespace's objects of a kind, as the cache has them."""
        ...

    async def catch_up(self) -> None:
        """Wait until the cache has every write that was acknowledged before the call."""
        ...

    def versions(self, resource: Resource) -> Sequence[Resource]:
        """Return every version in which the objects of a request's resource are served."""
        ...

    async def shown(self, resource: Resource, entries: Sequence[Entry]) -> list[Object]:
        """Return stored objects as a client reads them in the version of `resource`."""
        ...

    async def convert(self, obj: Object, source: Resource, target: Resource) -> Object:
        """Return an object in another of these versions; `obj` is left as it is."""
        ...


class Plugin:
    """One rule. A subclass overrides `handles`, and `mutate`, `validate` or both."""

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Tell whether such requests concern the plugin. The chain remembers the answer."""
        raise NotImplementedError

    async def mutate(self, request: Request, view: View) -> None:
        """Change `request.object`, refuse by a `StatusError`, or add guards. It may run twice."""

    async def validate(self, request: Request, view: View) -> None:
        """Raise a `StatusError` to refuse the request, or add guards."""


class DynamicPlugin(Plugin):
    """Webhooks or policies. The chain skips the plugin while `configured_by` has no objects."""

    configured_by: ClassVar[Resource]

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Exempt webhooks and policies themselves, so that a broken one can always be removed."""
        return kind.group != _CONFIGURATION_GROUP


class Chain:
    """The plugins of this server, in order."""

    def __init__(self, plugins: Sequence[Plugin]) -> None:
        self._plugins = tuple(plugins)
        self._handling = lru_cache(2048)(self._select)

    async def mutate(self, request: Request, view: View) -> None:
        """Let every plugin change the object; the first refusal counts."""
        plugins = self._active("mutate", request, view)
        for plugin in plugins:
            await plugin.mutate(request, view)
        if request.mutated:  # an injected container needs its token and its limits, too
            request.round, request.guards = 1, []
            for plugin in plugins:
                await plugin.mutate(request, view)

    async def mutate_again(self, request: Request, view: View) -> None:
        """Prepare another attempt of a creation: webhooks and policies have made their changes."""
        request.fresh, request.guards = True, []
        for plugin in self._active("mutate", request, view):
            if not isinstance(plugin, DynamicPlugin):
                await plugin.mutate(request, view)

    async def validate(self, request: Request, view: View) -> None:
        """Ask every plugin; the first refusal counts."""
        for plugin in self._active("validate", request, view):
            await plugin.validate(request, view)

    async def admit(self, request: Request, view: View) -> None:
        """Run both phases for a request that has no validation between them."""
        await self.mutate(request, view)
        await self.validate(request, view)

    def _active(self, phase: str, request: Request, view: View) -> list[Plugin]:
        action = request.action
        plugins = self._handling(phase, request.operation, action.resource.kind, action.subresource)
        return [
            plugin
            for plugin in plugins
            if not isinstance(plugin, DynamicPlugin) or view.known(plugin.configured_by)
        ]

    def _select(self, phase: str, operation: Operation, kind: Kind, part: str) -> list[Plugin]:
        return [
            plugin
            for plugin in self._plugins
            if getattr(type(plugin), phase) is not getattr(Plugin, phase)
            and plugin.handles(operation, kind, part)
        ]
