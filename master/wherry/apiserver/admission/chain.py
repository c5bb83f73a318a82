"""Runs the admission plugins, which may change or refuse an object before it is stored.

    mutate (every plugin) -> again, if a webhook or policy changed the object
    -> the kind's validation -> validate (every plugin) -> one transaction

For a new pod, ServiceAccount mounts a token and LimitRanger fills in resource requests; then
PodSecurity and ResourceQuota judge the result. `plugins.py` has the order.

A plugin that decides by *another* object adds a guard to the transaction. NamespaceLifecycle admits
a pod because its namespace is active at revision 7. If the namespace begins to terminate at
revision 8, the guard "still at revision 7" fails, and the next attempt refuses the pod.
"""

from collections.abc import Callable, Hashable, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Any, ClassVar, Final

import msgspec

from wherry.api import Object
from wherry.api.errors import ForbiddenError
from wherry.api.kinds import Kind
from wherry.apiserver import status_errors
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.verbs import ApiRequest, DeleteOptions, User
from wherry.apiserver.write_plan import TxnGuard
from wherry.kinds.resource import Resource

_CONFIGURATION_GROUP: Final = "admissionregistration.k8s.io"


class AdmissionOperation(StrEnum):
    """The operation of a request, as admission names it.

    A binding, an eviction and a token request are a CREATE of the subresource; exec is a CONNECT.
    """

    CREATE = "CREATE"
    UPDATE = "UPDATE"
    DELETE = "DELETE"
    CONNECT = "CONNECT"


class AdmissionAttempt(msgspec.Struct):
    """One admission attempt for a request. A write that loses a race is admitted again.

    Attributes:
        operation: The verb, as webhooks and policies name it.
        request: The client's request. The name of a creation may be the object's `generateName`.
        object: The new object, or the body of the subresource (Scale, Eviction); {} for DELETE. An
            update's object may share parts with `old`.
        old: The stored object of an UPDATE or DELETE.
        fresh: Plugins must not rely on the caches, because an attempt that did has failed.
        normalize: Applies schema and defaults to a mutated object; None if it may not be mutated.
        deletion: The options of a DELETE.
        memory: Values that plugins keep for all attempts, such as the answers of webhooks.
        guards: Conditions that plugins add to the transaction.
        mutated: A webhook or policy has changed the object.
        patched_by_policy: A policy's mutation has run without an error, perhaps without a change.
        round: 1 during reinvocation, else 0.
    """

    operation: AdmissionOperation
    request: ApiRequest
    object: Object = msgspec.field(default_factory=dict)
    old: Object | None = None
    fresh: bool = False
    normalize: Callable[[Object], Object] | None = None
    deletion: DeleteOptions | None = None
    memory: dict[Hashable, Any] = msgspec.field(default_factory=dict)
    guards: list[TxnGuard] = msgspec.field(default_factory=list)
    mutated: bool = False
    patched_by_policy: bool = False
    round: int = 0
    _outputs: dict[Hashable, Object] = msgspec.field(default_factory=dict)

    @property
    def user(self) -> User:
        """The user of the request."""
        return self.request.user

    def forbidden_error(self, why: str) -> ForbiddenError:
        """Return the error `pods "x" is forbidden: why`."""
        return status_errors.forbidden(self.request.resource, self.request.name, why)

    def record_for_reinvocation(self, mutator: Hashable) -> None:
        """Record the object as `mutator` left it, for `reinvocationPolicy: IfNeeded`.

        `mutator` identifies the webhook or policy that has just run.
        """
        self._outputs[mutator] = copy_json(self.object)

    def is_reinvocable(self, mutator: Hashable) -> bool:
        """Tell whether `mutator` has called `record_for_reinvocation`."""
        return mutator in self._outputs

    def runs_in_this_round(self, mutator: Hashable) -> bool:
        """Tell whether the webhook or policy `mutator` runs in the current round.

        All run in round 0. During reinvocation, one runs only if it called
        `record_for_reinvocation` and the object has changed since.
        """
        if not self.round:
            return True
        return mutator in self._outputs and self._outputs[mutator] != self.object


class AdmissionPlugin:
    """One admission rule. A subclass overrides `handles`, and `mutate`, `validate` or both."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Tell whether the plugin applies to this operation, kind and subresource.

        The chain caches the answer.
        """
        raise NotImplementedError

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Change `attempt.object`, raise a `StatusError`, or add guards; may be called twice."""

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Raise a `StatusError` to refuse the request, or add conditions to `attempt.guards`."""


class DynamicPlugin(AdmissionPlugin):
    """The base of the webhook and policy plugins, which API objects configure.

    The chain skips the plugin while no object of the resource `configured_by` exists.
    """

    configured_by: ClassVar[Resource]

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to all but admissionregistration.k8s.io, so a broken webhook can be removed."""
        return kind.group != _CONFIGURATION_GROUP


class AdmissionChain:
    """The enabled admission plugins, in the order in which they run."""

    def __init__(self, plugins: Sequence[AdmissionPlugin]) -> None:
        self._plugins = tuple(plugins)
        self._cached_plugin_selection = lru_cache(2048)(self._select_plugins)

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Let each plugin change the object; the first refusal ends the request."""
        plugins = self._active_plugins("mutate", attempt, view)
        for plugin in plugins:
            await plugin.mutate(attempt, view)
        # An injected container needs its token and its limits, too.
        if attempt.mutated or attempt.patched_by_policy:
            attempt.round = 1
            attempt.guards = []
            for plugin in plugins:
                await plugin.mutate(attempt, view)

    async def mutate_again(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Run the built-in mutating plugins again after a conflict, but no webhooks or policies."""
        attempt.fresh = True
        attempt.guards = []
        for plugin in self._active_plugins("mutate", attempt, view):
            if not isinstance(plugin, DynamicPlugin):
                await plugin.mutate(attempt, view)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Let each plugin judge the final object; the first refusal ends the request."""
        for plugin in self._active_plugins("validate", attempt, view):
            await plugin.validate(attempt, view)

    async def admit(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Run the mutating, then the validating plugins, with no object validation in between."""
        await self.mutate(attempt, view)
        await self.validate(attempt, view)

    def _active_plugins(
        self, phase: str, attempt: AdmissionAttempt, view: AdmissionView
    ) -> list[AdmissionPlugin]:
        """Return the plugins that apply to the request in `phase`, "mutate" or "validate"."""
        request = attempt.request
        plugins = self._cached_plugin_selection(
            phase, attempt.operation, request.resource.kind, request.subresource
        )
        return [
            plugin
            for plugin, configured_by in plugins
            if configured_by is None or view.list_cached(configured_by)
        ]

    def _select_plugins(
        self, phase: str, operation: AdmissionOperation, kind: Kind, subresource: str
    ) -> list[tuple[AdmissionPlugin, Resource | None]]:
        """Return the plugins that handle such requests, each with the resource that configures it.

        A plugin takes part in `phase` only if its class overrides the method of that name.
        """
        return [
            (plugin, plugin.configured_by if isinstance(plugin, DynamicPlugin) else None)
            for plugin in self._plugins
            if getattr(type(plugin), phase) is not getattr(AdmissionPlugin, phase)
            and plugin.handles(operation, kind, subresource)
        ]
