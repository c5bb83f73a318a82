"""Follows NetworkPolicies and fences, and what their rules need only while there are any."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from random import Random
from typing import Any, Final

from wherry.api import kinds
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.objects import Decoder, EndpointSlice, Meta, Node, Service, fence
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.host.policy_request import PodIdentity
from wherry.proxy.policy.fence import API_SLICES, IMPORT_SLICES, summarize_fences
from wherry.proxy.policy.views import Fences, HostPort, NetworkPolicy, Pod, PolicySnapshot

LIST_S: Final = 3.0
"""After this time the masters count as dead, and the last known policies as current."""
_SLOW_LIST_S: Final = 30.0
"""The same while the watch works: then the masters live, and the link is slow."""
CATCH_UP_S: Final = 10.0
_POLL_S: Final = 0.02
_FENCED: Final = f"{fence.LABEL}=true"
_decode: Final = Decoder(Meta)


class PolicySource:
    """Watches NetworkPolicies and fenced namespaces.

    While there is either, it also watches pods and namespaces. A fence adds Nodes and Services.
    `changed` is called whenever `snapshot` may return something new.
    """

    def __init__(self, api: Api, rng: Random, changed: Callable[[], None]) -> None:
        self._api = api
        self._rng = rng
        self._changed = changed
        self._policies = Informer(api, kinds.NETWORK_POLICY, NetworkPolicy, rng=rng)
        self._policies.add_listener(self._policy_changed)
        self._fenced = Informer(api, kinds.NAMESPACE, Meta, labels=_FENCED, rng=rng)
        self._fenced.add_listener(self._policy_changed)
        self._presence_events: list[asyncio.Event] = []
        self._host_ports: dict[str, list[HostPort]] = {}
        self._summarize_fences: Callable[[], Fences] | None = None  # None until all is listed
        self._fences: Fences | None = None  # its result, until an input changes
        self._pods: dict[str, PodIdentity] = {}
        self._namespaces: dict[str, Meta] | None = None  # None until pods are listed, too

    def snapshot(self) -> PolicySnapshot | None:
        """Return the NetworkPolicies, pods and namespace labels; None until they are listed."""
        if not (self._policies.synced.is_set() and self._fenced.synced.is_set()):
            return None
        if not self._has_rules():
            return PolicySnapshot()
        if self._namespaces is None or (fences := self._current_fences()) is None:
            return None
        labels = {name: each.metadata.labels for name, each in self._namespaces.items()}
        policies = [each.with_name_only() for each in self._policies.values()]
        return PolicySnapshot(policies, labels, list(self._pods.values()), fences=fences)

    def _has_rules(self) -> bool:
        return bool(self._policies.items or self._fenced.items)

    def _current_fences(self) -> Fences | None:
        if not self._fenced.items:
            return Fences()
        if self._fences is None and self._summarize_fences is not None:
            self._fences = self._summarize_fences()
        return self._fences

    async def wait_until_current(self, namespace: str, *, remembered: bool) -> bool:
        """Wait until `snapshot` has the policies and the fence of `namespace`; False on failure.

        `kubectl apply` creates a policy and a pod within a millisecond, and the agent's watch may
        be faster than this one. While no master answers, `remembered` policies are enough.
        """
        try:
            async with asyncio.timeout(_SLOW_LIST_S if self._policies.is_current else LIST_S):
                page = await self._api.list(kinds.NETWORK_POLICY, namespace)
                own = f"metadata.name={namespace}"
                fenced = await self._api.list(kinds.NAMESPACE, labels=_FENCED, fields=own)
            listed = [_decode(raw).metadata for raw in page.items]
            is_fenced = bool(fenced.items)
        except (TimeoutError, UnavailableError, StatusError):
            if not remembered:
                return False
            listed = [p.metadata for p in self._policies.values()]
            is_fenced = namespace in self._fenced.items
        newest = max(
            (int(m.resource_version) for m in listed if m.namespace == namespace), default=0
        )

        def is_behind() -> bool:
            if self._policies.revision < newest or (
                is_fenced and namespace not in self._fenced.items
            ):
                return True
            return bool(newest or is_fenced) and self.snapshot() is None

        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while is_behind():  # noqa: ASYNC110  a revision has no event
                    await asyncio.sleep(_POLL_S)
                return True
        return False

    async def run(self) -> None:
        """Watch until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._policies.run(), name="policy-policies")
            tasks.create_task(self._fenced.run(), name="policy-fences")
            await self._policies.synced.wait()
            await self._fenced.synced.wait()
            self._changed()
            peers = self._run_while(self._has_rules, self._watch_pods_and_namespaces)
            tasks.create_task(peers, name="policy-peers")
            await self._run_while(lambda: bool(self._fenced.items), self._watch_fence_inputs)

    async def _run_while(
        self, is_needed: Callable[[], bool], watch: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        """Run `watch` whenever `is_needed`, which may change with each policy and fence."""
        event = asyncio.Event()
        self._presence_events.append(event)

        async def wait_until(*, needed: bool) -> None:
            while is_needed() != needed:
                event.clear()
                await event.wait()

        async with asyncio.TaskGroup() as tasks:
            while True:
                await wait_until(needed=True)
                watching = tasks.create_task(watch(), name="policy-watch")
                await wait_until(needed=False)
                watching.cancel()
                await asyncio.wait([watching])

    async def _watch_pods_and_namespaces(self) -> None:
        pods = Informer(self._api, kinds.POD, Pod, rng=self._rng)
        pods.add_listener(self._pod_changed)
        namespaces = Informer(self._api, kinds.NAMESPACE, Meta, rng=self._rng)
        namespaces.add_listener(lambda _old, _new: self._changed())
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(pods.run(), name="policy-pods")
                tasks.create_task(namespaces.run(), name="policy-namespaces")
                await pods.synced.wait()
                await namespaces.synced.wait()
                self._namespaces = namespaces.items
                self._changed()
        finally:
            self._pods = {}
            self._host_ports = {}
            self._namespaces = None

    async def _watch_fence_inputs(self) -> None:
        api = self._api
        rng = self._rng
        slices = kinds.ENDPOINT_SLICE
        nodes = Informer(api, kinds.NODE, Node, rng=rng)
        services = Informer(api, kinds.SERVICE, Service, rng=rng)
        servers = Informer(
            api, slices, EndpointSlice, namespace="default", labels=API_SLICES, rng=rng
        )
        imports = Informer(api, slices, EndpointSlice, labels=IMPORT_SLICES, rng=rng)
        informers: list[Informer[Any]] = [nodes, services, servers, imports]

        def summarize() -> Fences:
            host_ports = (port for ports in self._host_ports.values() for port in ports)
            return summarize_fences(
                self._fenced.items,
                nodes.values(),
                list(services.values()),
                servers.values(),
                imports.values(),
                host_ports,
            )

        try:
            async with asyncio.TaskGroup() as tasks:
                for informer in informers:
                    informer.add_listener(self._fence_input_changed)
                    tasks.create_task(informer.run(), name=f"fence-{informer.kind.plural}")
                for informer in informers:
                    await informer.synced.wait()
                self._summarize_fences = summarize
                self._changed()
        finally:
            self._summarize_fences = None
            self._fences = None

    def _policy_changed(self, old: object, new: object) -> None:
        for event in self._presence_events:
            event.set()
        self._fence_input_changed(old, new)

    def _fence_input_changed(self, _old: object, _new: object) -> None:
        self._fences = None
        self._changed()

    def _pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        had, has = ([] if pod is None else pod.host_ports() for pod in (old, new))
        if had != has:
            if old is not None:
                self._host_ports.pop(old.metadata.key, None)
            if new is not None and has:
                self._host_ports[new.metadata.key] = has
            self._fence_input_changed(old, new)
        before, after = (None if pod is None else pod.identity() for pod in (old, new))
        if before == after:
            return
        if before is not None:
            del self._pods[before.key]
        if after is not None:
            self._pods[after.key] = after
        self._changed()
