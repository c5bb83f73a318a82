"""Leads a rotation through its steps: the work of `wherry rotate`.

Each pass reads the state, the masters' reports and the Nodes, and makes one change. The command
keeps nothing else, so it can be killed at any time and run again on any master. While it does not
run, the machines finish the step that they were given and then wait.
"""

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, NotFoundError, WherryError
from wherry.client.api import Api
from wherry.client.grpc_api import GrpcApi
from wherry.machine import lock
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.startup_store_check import cluster_id
from wherry.machine.default_directory import service_of
from wherry.machine.join.rest_client import ApiServerAddress
from wherry.machine.join.standing_token import renew_join_token
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.masters.membership import masters_of
from wherry.machine.masters.remote_stores import make_remote_stores
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.rotation import api_object_updates
from wherry.machine.rotation.closing_message import format_closing_message
from wherry.machine.rotation.credential_files import RECORD, create_credential
from wherry.machine.rotation.master import get_from_api_server
from wherry.machine.rotation.node import DONE, ORDER, PROBLEM, annotate_node
from wherry.machine.rotation.signing_and_encryption import seal, verify_and_decode
from wherry.machine.rotation.steps import (
    STEPS,
    NextMaster,
    NodeProgress,
    RotatedCredential,
    RotationState,
    RotationStep,
    RotationWait,
    next_for_masters,
    next_for_nodes,
    nodes_allowed_to_act,
)
from wherry.machine.rotation.stored_state import RotationRecords, RotationSnapshot
from wherry.pki.request import certificate_matches_key
from wherry.pki.tls import TlsFiles
from wherry.process.service_account_key_files import read_signing_keys
from wherry.store.kv import Store
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork

_RESTART_S: Final = 120.0
"""How long the command waits for the socket of a store that is being restarted."""
LOOK_S: Final = 0.5
PATIENCE_S: Final = 8.0
"""A reason to wait is printed once it has lasted this long; machines look every 3 s."""
_USUAL_S: Final = 45.0
_NOTICED_S: Final = 15.0
Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class RotationOptions:
    """The flags of `wherry rotate`.

    Attributes:
        skipped: Nodes not to wait for.
        grace_s: How long pods get to read changed files.
        until: Stop after this step.
        timeout_s: Give up when one wait lasts this long; 0: never.
        algorithm: Of the new ServiceAccount key; "" keeps the present one.
    """

    skipped: tuple[str, ...] = ()
    grace_s: float = 0.0
    until: RotationStep | None = None
    timeout_s: float = 0.0
    algorithm: str = ""


class RotationCoordinator:
    """Drives a CA, ServiceAccount key or join token rotation, from the master in `directory`.

    `open_rotation` creates it.
    """

    def __init__(
        self, directory: Path, store: Store, api: Api, say: Say, *, clock: Clock, rng: Random
    ) -> None:
        self._directory = directory
        self._store = store
        self._api = api
        self._say = say
        self._clock = clock
        self._rng = rng
        self._pairs = KeyPairFiles(directory / "pki")
        self._records = RotationRecords(store, self._pairs)
        self._said: set[tuple[str, str]] = set()
        self._graced = ""

    async def run(self, credential: RotatedCredential, options: RotationOptions) -> None:
        """Begin or continue a rotation, and return when it has finished or reached `until`.

        Raises:
            ConfigError: another rotation is under way, or a wait has lasted too long.
        """
        state = await self._begin(credential, options)
        since: dict[str, float] = {}
        loop = asyncio.get_running_loop()
        while True:
            try:
                found = await self._records.read()
                if found.state is None or found.state.id != state.id:
                    break
                state = found.state
                wait = await self._advance(found, state, options)
            except (WherryError, OSError) as error:  # this master restarts, too
                wait = RotationWait((f"the cluster: {error}",))
            if wait is None:
                return
            now_s = loop.time()
            since = {reason: since.get(reason, now_s) for reason in wait.reasons}
            for reason, began_s in since.items():
                if options.timeout_s and now_s - began_s >= options.timeout_s:
                    raise ConfigError(
                        f"still waiting: {reason}\n{state.unfinished_message(self._directory)}"
                    )
                if now_s - began_s >= (_USUAL_S if wait.usual else PATIENCE_S):
                    self._print_once(state, f"  waiting: {reason}")
            await asyncio.sleep(LOOK_S)
        raise ConfigError("another command has finished or aborted this rotation")

    async def abort(self, *, force: bool = False) -> None:
        """End a rotation. The files stay as they are; the next rotation can begin from any step.

        Raises:
            ConfigError: it has changed files, and `force` is not given.
        """
        found = await self._records.read()
        if not found.revision:
            self._say("No rotation is under way.")
            return
        untouched = found.state is not None and found.state.step is RotationStep.PREPARE
        if found.state is not None and not (untouched or force):
            raise ConfigError(
                "machines may have changed their files, so the rotation cannot be aborted without "
                f"--force; {found.state.unfinished_message(self._directory)}"
            )
        await self._clear_node_annotations()
        if not await self._records.delete(found.revision):
            raise ConfigError("the rotation has advanced meanwhile: stop the command that runs it")
        self._say("The rotation is aborted.")
        if not untouched:
            self._say("The old and the new credential may both work now: rotate again.")
        await self._wait_until_status_clears()

    async def _wait_until_status_clears(self) -> None:
        """Wait until `wherry status` on this master no longer names the rotation."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_NOTICED_S):
                while (up := lock.current_holder(self._directory)) and (  # noqa: ASYNC110  # another process
                    "rotation" in up.problems or (self._directory / RECORD).exists()
                ):
                    await asyncio.sleep(LOOK_S)

    async def _begin(
        self, credential: RotatedCredential, options: RotationOptions
    ) -> RotationState:
        skipped = options.skipped
        algorithm = options.algorithm
        if credential is RotatedCredential.SERVICE_ACCOUNT and not algorithm:
            algorithm = read_signing_keys(self._pairs.path("sa", "key"))[0].public.algorithm
        if unknown := skipped and set(skipped) - {n.name for n in await self._node_progress()}:
            raise ConfigError(
                f"--skip-node {min(unknown)}: there is no such Node, or it runs on a master"
            )
        while True:
            found = await self._records.read()
            if found.revision and found.state is None:
                raise ConfigError(
                    "the store holds a rotation that this master's CA has not signed: continue "
                    "it on another master, or run 'wherry rotate abort --data-dir "
                    f"{self._directory}'"
                )
            state = found.state or RotationState(
                id=secrets.token_hex(8), credential=credential, algorithm=algorithm
            )
            if state.credential is not credential or options.algorithm not in ("", state.algorithm):
                raise ConfigError(state.unfinished_message(self._directory))
            state = replace(state, skipped=tuple(sorted({*state.skipped, *skipped})))
            if state == found.state or await self._records.write(state, found.revision):
                if found.state is not None:
                    self._say("Continuing the rotation that is under way.")
                return state

    async def _advance(
        self, found: RotationSnapshot, state: RotationState, options: RotationOptions
    ) -> RotationWait | None:
        """Advance the rotation by one change; return what to wait for, or None when it is done."""
        steps = list(STEPS[state.credential])
        number = steps.index(state.step)
        if options.until is not None and number > steps.index(options.until):
            self._say(f"The rotation is past the step {options.until}: it is at {state.step}.")
            return None
        self._print_once(
            state, f"[{number + 1}/{len(steps)}] {state.step}: {state.step_requirements.summary}"
        )
        masters = await self._masters()
        if wait := await self._advance_masters(found, state, masters):
            return wait
        if state.step_requirements.nodes and (wait := await self._advance_nodes(state)):
            return wait
        if wait := await self._change_objects(state):
            return wait
        return await self._end_step(found, state, masters, options)

    async def _end_step(
        self,
        found: RotationSnapshot,
        state: RotationState,
        masters: Sequence[ClusterHost],
        options: RotationOptions,
    ) -> RotationWait | None:
        if state.step is options.until:
            self._say(f"Stopped after {state.step}. To continue, run the command without --until.")
            return None
        if (
            state.step_requirements.grace
            and options.grace_s
            and self._graced != state.completion_marker
        ):
            self._say(f"  pods get {options.grace_s:g} s to read their new files")
            await asyncio.sleep(options.grace_s)
            self._graced = state.completion_marker
            return RotationWait(())  # machines may have joined or failed meanwhile
        if state.next_step is None:
            return await self._finish(found, state)
        following = replace(state, step=state.next_step, turn="")
        if state.step is RotationStep.PREPARE:
            new = create_credential(
                state.credential, self._directory, self._clock.now(), state.algorithm
            )
            sealed = {m.name: seal(new.key, found.reports[m.name].recipient) for m in masters}
            following = replace(following, authority=new.certificate, sealed=sealed)
        await self._records.write(following, found.revision)
        return RotationWait(())

    async def _advance_masters(
        self, found: RotationSnapshot, state: RotationState, masters: Sequence[ClusterHost]
    ) -> RotationWait | None:
        names = [master.name for master in masters]
        done = [
            n
            for n in names
            if n in found.reports and found.reports[n].done == state.completion_marker
        ]
        for name in done:
            self._print_once(state, f"  master {name}: done")
        busy = state.turn in names and state.turn not in done
        ask_all = not busy and len(done) < len(names)
        down = await self._down_masters(masters) if ask_all else ()
        action = next_for_masters(state, names, found.reports, down)
        if isinstance(action, NextMaster):
            await self._records.write(replace(state, turn=action.master), found.revision)
            return RotationWait(())
        return action

    async def _advance_nodes(self, state: RotationState) -> RotationWait | None:
        nodes = await self._node_progress()
        order = state.without_secrets()
        ca = self._pairs.read("ca")
        ordered = {
            n.name for n in nodes if verify_and_decode(n.order.encode(), RotationState, ca) == order
        }
        for node in nodes:
            if node.done == state.completion_marker:
                self._print_once(state, f"  node {node.name}: done")
        in_turn = nodes_allowed_to_act(state, nodes, ordered)
        for node in in_turn:
            if node.name not in ordered:
                signed = self._records.encode_signed(order).decode()
                with suppress(NotFoundError):
                    await annotate_node(self._api, node.name, {ORDER: signed, PROBLEM: None})
            if node.name in state.skipped:
                self._print_once(state, f"  node {node.name}: not waited for")
        return next_for_nodes(state, in_turn)

    async def _change_objects(self, state: RotationState) -> RotationWait | None:
        api = self._api
        credential = state.credential
        step = state.step
        if step in (RotationStep.PREPARE, RotationStep.RETIRE):
            # A master's token holds the old keys, and every token the hash of the old authority.
            only = credential is RotatedCredential.SERVICE_ACCOUNT
            for name in await api_object_updates.delete_join_tokens(api, of_masters_only=only):
                self._say(f"  deleted the Secret kube-system/{name}")
        if (credential, step) == (RotatedCredential.SERVICE_ACCOUNT, RotationStep.RENEW):
            await api_object_updates.renew_secret_tokens(api, self._pairs.read("sa", "key"))
        if (credential, step) == (RotatedCredential.CA, RotationStep.RETIRE):
            await api_object_updates.retire_for_aggregated_servers(api, state.authority)
        if (credential, step) == (RotatedCredential.CA, RotationStep.TRUST) and (
            behind := await api_object_updates.namespaces_without_ca(api, state.authority)
        ):
            reason = (
                f"the ConfigMap {behind[0]}/kube-root-ca.crt lacks the new CA; see the log of "
                "the controller manager"
            )
            return RotationWait((reason,))
        return None

    async def _finish(self, found: RotationSnapshot, state: RotationState) -> RotationWait | None:
        tokens: dict[str, bool] = {}
        if state.credential is RotatedCredential.SERVICE_ACCOUNT:
            tokens = await api_object_updates.secret_token_signatures(
                self._api, self._pairs.read("sa", "key")
            )
        behind = [
            n.name
            for n in await self._node_progress()
            if state.step_requirements.nodes and n.done != state.completion_marker
        ]
        if set(behind) - set(state.skipped):
            return RotationWait(())  # it has just joined
        await self._clear_node_annotations()
        await renew_join_token(self._directory, self._clock, self._api)
        if not await self._records.finish(found):
            return RotationWait(())
        self._say(
            format_closing_message(state.credential, service_of(self._directory), behind, tokens)
        )
        await self._wait_until_status_clears()
        return None

    async def _clear_node_annotations(self) -> None:
        for node in await self._node_progress():
            if node.order or node.done or node.problem:
                with suppress(NotFoundError):
                    await annotate_node(self._api, node.name, dict.fromkeys((ORDER, DONE, PROBLEM)))

    async def _masters(self) -> Sequence[ClusterHost]:
        if isinstance(self._store, StoreClient):
            return masters_of(await self._store.members())
        return await etcd_key_copy.read_hosts(self._store)

    async def _node_progress(self) -> list[NodeProgress]:
        port = read_masters(self._directory).ports["agent"]
        return await api_object_updates.list_node_progress(self._api, await self._masters(), port)

    async def _down_masters(self, masters: Sequence[ClusterHost]) -> set[str]:
        """Return the masters whose store does not answer, or whose API server is not ready."""
        pairs = self._pairs
        tls = TlsFiles.for_identity(self._directory, "apiserver")
        cluster = ClusterFile(tuple(masters), read_masters(self._directory).flags)

        async def is_ready(master: ClusterHost) -> bool:
            try:
                await get_from_api_server(
                    ApiServerAddress(master.address, cluster.ports["secure"]), pairs, "/readyz"
                )
            except WherryError:
                return False
            return True

        ready = await asyncio.gather(*map(is_ready, masters))
        well = {m.name for m, is_well in zip(masters, ready, strict=True) if is_well}
        if not cluster.datastore:
            well &= (
                await make_remote_stores(self._directory, tls, rng=self._rng).members(cluster)
            )[1]
        return {master.name for master in masters} - well

    def _print_once(self, state: RotationState, line: str) -> None:
        if (state.completion_marker, line) not in self._said:
            self._said.add((state.completion_marker, line))
            self._say(line)


async def _wait_for_restart(directory: Path, socket: Path) -> None:
    """Wait while a running master's store has no socket: a rotation restarts that process."""
    with suppress(TimeoutError, OSError):
        async with asyncio.timeout(_RESTART_S):
            while "store" in (lock.current_holder(directory) or lock.LockHolder()).health_ports:
                if os.access(socket, os.F_OK):
                    return
                await asyncio.sleep(0.2)


@asynccontextmanager
async def open_rotation(
    directory: Path, say: Say, *, clock: Clock, rng: Random
) -> AsyncIterator[RotationCoordinator]:
    """Yield a `RotationCoordinator` that is connected to the master that runs in `directory`.

    Raises:
        ConfigError: no master runs there, or it lacks the CA key.
    """
    socket = directory / "store.sock"
    pairs = KeyPairFiles(directory / "pki")
    await _wait_for_restart(directory, socket)
    datastore = read_masters(directory).datastore
    if not datastore and not os.access(socket, os.W_OK):
        raise ConfigError(
            f"cannot use {socket}: run this on a master while 'wherry up' runs, with its user and "
            "its --data-dir"
        )
    if not certificate_matches_key(pairs.read("ca"), pairs.read("ca", "key")):
        raise ConfigError(
            f"{pairs.path('ca', 'key')} is missing or not the key of ca.crt: every master needs it "
            "for a rotation"
        )
    store: Store = (
        etcd_key_copy.connect(datastore, cluster_id(directory))
        if datastore
        else StoreClient([f"unix://{socket}"], SocketNetwork(), rng)
    )
    api = GrpcApi(
        [f"file://{directory / 'apiservers'}"],
        ca=pairs.path("ca", "crt"),
        cert=pairs.path("admin", "crt"),
        key=pairs.path("admin", "key"),
        rng=rng,
    )
    try:
        yield RotationCoordinator(directory, store, api, say, clock=clock, rng=rng)
    finally:
        await api.close()
        await store.close()
