"""Keeps the node's nftables table in line with the NetworkPolicies and the fences.

Until the API server has been read, the rules come from the checkpoint file, so they return after a
reboot while every master is dead. The file is written before the rules, so a restart never goes
back to older ones. A node without isolated pods has no table.

A table that another program has deleted or changed is written again at once, and the connections
that have begun meanwhile are ended.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from wherry.api.clock import Clock
from wherry.client.api import Api
from wherry.host.file import AtomicFile
from wherry.host.netns_thread import HostError
from wherry.host.nft import Nft, delete_table_script
from wherry.host.policy_request import ENFORCED, PodIdentity, PolicyRequest
from wherry.process.failure_log import FailureLogger
from wherry.proxy.policy.fence import fenced_groups
from wherry.proxy.policy.isolation import IsolatedGroup, isolated_groups
from wherry.proxy.policy.policy_informers import PolicySource
from wherry.proxy.policy.render import TABLE, PolicyTable, diff, render
from wherry.proxy.policy.views import PolicySnapshot

log = logging.getLogger(__name__)
SETTLE_S: Final = 0.1
RETRY_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class PolicyConfig:
    """The flags of `wherry proxy` that concern policies."""

    node: str
    cluster_dns: Collection[str] = ()
    resync_s: float = 30.0
    ranges: Collection[str] = ()
    """The cluster's ranges for pods and for Services."""


@dataclass(frozen=True, slots=True)
class PolicyHost:
    """The host operations that the NetworkPolicy enforcer needs.

    `forget_connections` deletes the conntrack entries of the given addresses, and
    `end_forbidden_connections` those that the policies of the given pods do not allow.
    """

    nft: Nft
    checkpoint: AtomicFile
    write_sysctl: Callable[[str, str], Awaitable[None]]
    forget_connections: Callable[[Collection[str]], Awaitable[None]]
    end_forbidden_connections: Callable[[Sequence[IsolatedGroup]], Awaitable[None]]


class Enforcer:
    """Keeps one node's nftables rules as the NetworkPolicies demand."""

    def __init__(
        self, config: PolicyConfig, api: Api, host: PolicyHost, clock: Clock, rng: Random
    ) -> None:
        self._config = config
        self._host = host
        self._clock = clock
        self._wake = asyncio.Event()
        self._syncing = asyncio.Lock()
        self._source = PolicySource(api, rng, self._wake.set)
        self._known = self._saved = _load_checkpoint(host.checkpoint)
        self._saving = FailureLogger(log, "NetworkPolicies are saved again")
        self._sandboxes: list[PodIdentity] = [] if self._known is None else self._known.sandboxes
        self._rendered = (PolicySnapshot(), PolicyTable())
        self._applied: PolicyTable | None = None  # None: unknown
        self._listing: str | None = None  # what nft lists of `_applied`, once it was asked
        self._error: str | None = None
        self._was_deleted = False  # another program has deleted rules since the last write
        self._was_open = False  # rules were missing, and connections of that time may remain

    def not_ready_reason(self) -> str | None:
        """Return why the known policies are not enforced, None when they are."""
        return self._error

    def problem(self) -> str | None:
        """Return cause and remedy while the rules cannot be written."""
        if self._error:
            return (
                f"NetworkPolicies are not enforced on this node, and new pods wait: {self._error}. "
                "Check that 'nft list ruleset' and 'conntrack -L' work on this machine"
            )
        return None

    def saving_problem(self) -> str | None:
        """Return cause and remedy while the checkpoint cannot be written."""
        if failure := self._saving.message:
            return f"{failure}. Make room on that disk, or a reboot brings older policies back"
        return None

    def rules_deleted(self) -> None:
        """Write the table again at once, because another program has deleted some of it."""
        self._was_deleted = True
        self._wake.set()

    async def run(self) -> None:
        """Keep the NetworkPolicy rules current until cancelled; they outlive the process."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._source.run(), name="policy-source")
            resync_at = 0.0
            while True:
                self._wake.clear()
                began = self._clock.monotonic()
                await self._sync(repair=began >= resync_at)
                if began >= resync_at:
                    resync_at = began + self._config.resync_s
                await asyncio.sleep(max(SETTLE_S, self._clock.monotonic() - began))
                with suppress(TimeoutError):
                    left_s = RETRY_S if self._error else resync_at - self._clock.monotonic()
                    async with asyncio.timeout(left_s):
                        await self._wake.wait()

    async def enforce(self, request: PolicyRequest) -> str:
        """Program the rules for a new sandbox; return `ENFORCED`, or why its pod has to wait.

        A reused address must not inherit the rights of its last pod. Other nodes take it for that
        pod's as long as the API server does, and conntrack still knows that pod's connections.
        """
        pod = request.pod
        addresses = set(request.pod.addresses)
        others = request.present - {pod.key}
        living = (
            s
            for s in self._sandboxes
            if s.key in others or request.in_use.intersection(s.addresses)
        )
        self._sandboxes = _merge_pod_identities(living, [pod])
        remembered = self._known is not None or self._host.checkpoint.load() == b""
        if not await self._source.wait_until_current(pod.namespace, remembered=remembered):
            return "the proxy is still reading policies and pods"
        await self._sync()
        if self._known is None or not self._known.has_rules:
            return ENFORCED
        for other in self._known.pods:
            if addresses.intersection(other.addresses) and other.key != pod.key:
                return "its address is still in the status of another pod"
        try:
            await self._host.forget_connections(addresses)
        except HostError as error:
            return str(error)
        return self._error or ENFORCED

    async def _sync(self, *, repair: bool = False) -> None:
        async with self._syncing:
            known = self._known = self._source.snapshot() or self._known
            if known is None:
                return
            if known.has_rules:
                # A pod that is deleted by force runs on, with the labels that it had last.
                own = [pod for pod in known.pods if pod.node == self._config.node]
                self._sandboxes = _merge_pod_identities(self._sandboxes, own)
                known = replace(known, sandboxes=self._sandboxes)
            # In threads, because thousands of rules must not delay the announcer's heartbeat.
            if known != self._saved:
                await asyncio.to_thread(self._save, known)
            if known != self._rendered[0]:
                self._rendered = (known, await asyncio.to_thread(self._render, known))
            try:
                await self._apply_table(self._rendered[1], repair=repair)
                if self._was_open:
                    groups = await asyncio.to_thread(self._isolated_groups, known)
                    await self._host.end_forbidden_connections(groups)
                    self._was_open = False
                self._error = None
            except HostError as error:
                if str(error) != self._error:
                    log.warning("NetworkPolicies are not enforced: %s", error)
                self._error = str(error)
                self._applied = None

    def _isolated_groups(self, known: PolicySnapshot) -> list[IsolatedGroup]:
        config = self._config
        return [
            *isolated_groups(known, config.node, config.cluster_dns),
            *fenced_groups(known, config.node, config.cluster_dns, config.ranges),
        ]

    def _render(self, known: PolicySnapshot) -> PolicyTable:
        return render(self._isolated_groups(known), previous=self._rendered[1])

    def _save(self, known: PolicySnapshot) -> None:
        try:
            self._host.checkpoint.save(msgspec.json.encode(known) if known.has_rules else b"")
            self._saved = known
            self._saving.record_success()
        except HostError as error:
            self._saving.record_failure(f"NetworkPolicies not saved: {error}")

    async def _apply_table(self, desired: PolicyTable, *, repair: bool) -> None:
        nft = self._host.nft
        if self._was_deleted:
            self._was_deleted = False
            self._was_open = True
            self._applied = None
        if not desired.check:
            self._was_open = False
            if self._applied != desired:
                await self._remove_table()
            return
        if repair and (listing := await nft.read(TABLE)) != self._listing:
            if not listing and self._applied != PolicyTable():  # as while the proxy was down
                self._was_open = True
            self._applied = None
        if self._applied != desired:
            actual = self._applied or PolicyTable()
            await nft.apply(
                ("" if actual.check else delete_table_script(TABLE)) + diff(desired, actual)
            )
            self._applied, self._listing = desired, await nft.read(TABLE) if repair else None
        for setting in ("bridge-nf-call-iptables", "bridge-nf-call-ip6tables"):
            await self._host.write_sysctl(f"net/bridge/{setting}", "1")

    async def _remove_table(self) -> None:
        try:
            await self._host.nft.apply(delete_table_script(TABLE))
        except HostError as error:
            if not isinstance(error.__cause__, FileNotFoundError):  # without nft there is no table
                raise
        self._applied = PolicyTable()


def _merge_pod_identities(
    old: Iterable[PodIdentity], new: Sequence[PodIdentity]
) -> list[PodIdentity]:
    """Return the pods in `new`, and those in `old` whose addresses no new pod has taken."""
    taken = {address for pod in new for address in pod.addresses}
    return [*(pod for pod in old if taken.isdisjoint(pod.addresses)), *new]


def _load_checkpoint(checkpoint: AtomicFile) -> PolicySnapshot | None:
    raw = checkpoint.load()
    try:
        return msgspec.json.decode(raw, type=PolicySnapshot) if raw else None
    except msgspec.DecodeError as error:
        log.warning("the last known NetworkPolicies cannot be read: %s", error)
        return None
