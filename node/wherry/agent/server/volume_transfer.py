"""`POST /volumes/{volume}?action=`, the node's side of `wherry volume`.

    measure                       the bytes that the volume takes
    export  ?also live            sends its files, and those of the volumes `also`, as they were at
                                  one moment (`wherry.agent.moment`); `live` does not try to
    hold    ?namespace paths      has the directories of PVCs at one moment, until the client has
                                  read them on this node; `paths` is a JSON object, by PVC
    import  ?existing             receives files; `overwrite` or `replace`, else none may exist
    fetch   ?id node host port    copies it from another node's agent, and compares the copy
    send                          what that agent is asked: an export of a volume that is about
                                  to move
    list                          the directories of all volumes, and the free space

Each becomes a `wherry.client.interactive.volume_stream`. Files go from node to node, not through a
master.
"""

import asyncio
import os
import re
import shutil
import ssl
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from wherry.agent.moment.capture import Moment, MomentNode, MomentRequest, NoMomentError, capture
from wherry.agent.server.streaming import SWITCHED
from wherry.agent.storage.directory_tree import measure_tree, remove_tree
from wherry.agent.storage.drivers.local import is_used_by_pod
from wherry.agent.storage.volume_import import INCOMING, IncomingTree
from wherry.agent.storage.volume_io_threads import NamedLocks
from wherry.api import local_path
from wherry.api.dialing import dial_failure
from wherry.api.errors import (
    BadRequestError,
    ForbiddenError,
    TooManyRequestsError,
    UnavailableError,
    WherryError,
)
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import next_of
from wherry.client.api import Api
from wherry.client.interactive.volume_stream import (
    SILENCE_S,
    UPGRADE,
    Channel,
    CopyError,
    Done,
    Failed,
    Progress,
    file_thread,
    run_with_side_task,
)
from wherry.http import Request, Tunnel, Upgrade
from wherry.http.client import ClientConnection, connect, send_request
from wherry.pki.node_subjects import NODE_PREFIX
from wherry.pki.tls import TlsFiles, client_context
from wherry.system.file_tree import TreeReader, TreeTotals

T = TypeVar("T")
MAX_TRANSFERS: Final = 16
_CONNECT_S: Final = 10.0
_NAME: Final = re.compile(r"[a-z0-9][-.a-z0-9]{0,252}")


@dataclass(slots=True)
class _Transfer:
    volume: str
    parameter: Callable[[str], str]
    channel: Channel
    thread: Executor
    progress: Progress = field(default_factory=lambda: Progress("", TreeTotals()))

    async def run_in_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self.thread.submit(function, *arguments))

    async def report_progress(self) -> None:
        while True:
            await self.channel.send(self.progress)
            await asyncio.sleep(1)


class VolumeFiles:
    """Serves the local-path volumes of a node.

    Args:
        node: Its name.
        root: The directory of its volumes.
        pods: The directory of its pods.
        api: The API server.
        tls: The cluster's authority, and the agent's key and certificate as a client.
        moments: For exports and backups of volumes that pods write.
        on_import: Called when a volume has got files.
    """

    def __init__(
        self,
        node: str,
        root: Path,
        pods: Path,
        api: Api,
        tls: Sequence[Path],
        moments: MomentNode,
        on_import: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_import = on_import
        self._node = node
        self._root = root
        self._pods = pods
        self._api = api
        self._tls = tls
        self._moments = moments
        self._locks = NamedLocks()
        self._transfers = 0
        self._tidy = asyncio.Event()
        self._actions: dict[str, Callable[[_Transfer], Awaitable[Done]]] = {
            "measure": self._measure,
            "export": self._export,
            "hold": self._hold,
            "import": self._import,
            "fetch": self._fetch_from_peer,
            "send": self._send_to_peer,
            "list": self._free_space,
        }

    async def run(self) -> None:
        """Remove the partial volume copies that an earlier agent left, then allow transfers."""
        with suppress(CopyError), file_thread() as thread:
            await asyncio.wrap_future(thread.submit(remove_tree, self._root / INCOMING))
        self._tidy.set()

    async def check_peer(self, request: Request, volume: str) -> None:
        """Raise `ForbiddenError` unless the client is the node to which the volume is moving."""
        subject = dict(pair for part in request.peer.subject for pair in part)
        user = subject.get("commonName", "") if request.peer.certificate else ""
        if user.startswith(NODE_PREFIX) and _NAME.fullmatch(volume):
            with suppress(WherryError):
                place = next_of((await self._get_volume(volume)).metadata)
                if place is not None and user == NODE_PREFIX + place.node:
                    return
        raise ForbiddenError(f"volume {volume} is not being moved to the node of this client")

    def handle_action(
        self, request: Request, volume: str, parameter: Callable[[str], str]
    ) -> Upgrade:
        """Return the upgrade reply that runs a volume `action`, such as export or import.

        The caller must have authorized the request by `RequestAuthorizer` or `check_peer`.
        """
        action = self._actions.get(parameter("action"))
        if not (
            action and request.method == "POST" and request.upgrade and _NAME.fullmatch(volume)
        ):
            raise BadRequestError("POST with an upgrade, a volume and an action required")
        # The add-on bounds its own, and users' transfers must not keep backups from running.
        if self._transfers >= MAX_TRANSFERS and parameter("action") != "hold":
            raise TooManyRequestsError(f"node {self._node} copies {MAX_TRANSFERS} volumes already")

        async def run(client: Tunnel) -> None:
            channel = Channel(client.read, client.write)
            self._transfers += 1
            try:
                with suppress(OSError, UnavailableError):  # the client has gone
                    await client.write(SWITCHED)
                    await channel.send(await self._run_action(action, volume, parameter, channel))
                    # Closing with unread bytes would reset the connection, and lose the answer.
                    async with asyncio.timeout(SILENCE_S):
                        while await client.read():
                            pass
            finally:
                self._transfers -= 1

        return Upgrade(run)

    async def _run_action(
        self,
        action: Callable[[_Transfer], Awaitable[Done]],
        volume: str,
        parameter: Callable[[str], str],
        channel: Channel,
    ) -> Done | Failed:
        async def run_after_cleanup(transfer: _Transfer) -> Done:
            await self._tidy.wait()
            return await action(transfer)

        try:
            with file_thread() as thread:
                transfer = _Transfer(volume, parameter, channel, thread)
                return await run_with_side_task(
                    run_after_cleanup(transfer), transfer.report_progress()
                )
        except WherryError as error:
            return Failed(f"node {self._node}: {error}")

    async def _get_volume(self, name: str) -> PersistentVolume:
        raw = await self._api.get(PERSISTENT_VOLUME, name)
        volume = msgspec.json.decode(raw, type=PersistentVolume)
        path = Path(local_path.path_of(volume))
        ours = local_path.owner(volume.metadata.annotations) == self._node
        if not (ours and name in (path.name, path.stem)):
            raise CopyError(f"{name} is not a local-path volume of this node")
        return volume

    async def _volume_directory(self, transfer: _Transfer) -> Path:
        return Path(local_path.path_of(await self._get_volume(transfer.volume)))

    async def _free_space(self, transfer: _Transfer) -> Done:
        disk = await transfer.run_in_thread(
            lambda: next(filter(Path.exists, (self._root, *self._root.parents)))
        )
        return Done(free_bytes=(await transfer.run_in_thread(shutil.disk_usage, disk)).free)

    async def _measure(self, transfer: _Transfer) -> Done:
        size_bytes, inodes = await transfer.run_in_thread(
            measure_tree, await self._volume_directory(transfer)
        )
        return Done(TreeTotals(inodes, size_bytes), self._node)

    async def _export(self, transfer: _Transfer) -> Done:
        """Send volumes at one moment; if that cannot be had, send them live, and say why."""
        names = [transfer.volume, *filter(None, transfer.parameter("also").split(","))]
        volumes = [await self._get_volume(name) for name in names]
        paths = [Path(local_path.path_of(volume)) for volume in volumes]
        await _check_present(transfer, paths)
        if transfer.parameter("live"):
            return await self._send_trees(transfer, paths)
        keys = [volume.claim_key.partition("/") for volume in volumes]
        request = MomentRequest(
            namespace=keys[0][0], claims=[key[2] for key in keys], volumes=paths, in_parts=False
        )
        async with AsyncExitStack() as stack:
            transfer.progress = Progress("copying on the node", TreeTotals())
            try:
                moment = await stack.enter_async_context(
                    capture(self._moments, request, transfer.thread)
                )
            except NoMomentError as error:
                done = await self._send_trees(transfer, paths)
                done.why_live = str(error)
                return done
            sending = self._send_trees(transfer, [Path(each.path) for each in moment.volumes])
            done = await run_with_side_task(sending, moment.watch_room())
            return await _with_verdict(done, moment)

    async def _hold(self, transfer: _Transfer) -> Done:
        """Tell the client where to read, wait for its `Done`, and return the verdict."""
        try:
            paths = msgspec.json.decode(transfer.parameter("paths"), type=dict[str, str])
        except msgspec.MsgspecError as error:
            raise CopyError(f"the parameter paths cannot be read: {error}") from error
        request = MomentRequest(
            namespace=transfer.parameter("namespace"),
            claims=list(paths),
            volumes=[Path("/", path) for path in paths.values()],
            in_parts=True,
        )
        async with capture(self._moments, request, transfer.thread) as moment:
            await transfer.channel.send(Done(held=moment.volumes))
            await run_with_side_task(transfer.channel.done(), moment.watch_room())
            return await _with_verdict(Done(node=self._node), moment)

    async def _send_trees(self, transfer: _Transfer, paths: Sequence[Path]) -> Done:
        """Send the files of `paths`, with a `Done` between them; return the last one's."""
        done = None
        for path in paths:
            if done is not None:
                await transfer.channel.send(Done(done.tally, has_more=True))
            reader = TreeReader(path)
            transfer.progress = Progress("copying", reader.tally)
            await transfer.channel.send_tree(reader, transfer.thread)
            done = Done(reader.tally, self._node)
        return done or Done()

    async def _send_to_peer(self, transfer: _Transfer) -> Done:
        async with self._locks.lock_for(transfer.volume):  # an import may be ending
            await self._wait_until_unused(transfer)
        paths = [await self._volume_directory(transfer)]
        await _check_present(transfer, paths)
        done = await self._send_trees(transfer, paths)
        if next_of((await self._get_volume(transfer.volume)).metadata) is None:
            raise CopyError("the move has expired")
        return done

    async def _wait_until_unused(self, transfer: _Transfer) -> None:
        """Wait until no pod directory marks the volume as in use; raise `CopyError` on timeout.

        `LocalDriver` writes these marks. A pod that was deleted by force runs on for a while.
        """
        for _ in range(int(SILENCE_S / 0.2)):
            if not await transfer.run_in_thread(is_used_by_pod, self._pods, transfer.volume):
                return
            await asyncio.sleep(0.2)
        raise CopyError("a pod still uses the volume")

    async def _import(self, transfer: _Transfer) -> Done:
        volume = await self._get_volume(transfer.volume)
        existing = transfer.parameter("existing")
        path = Path(local_path.path_of(volume))
        saved = backup.SAVED in volume.metadata.annotations
        if saved and existing != "replace" and not await transfer.run_in_thread(path.exists):
            raise CopyError(f"{path} is lost, and has a backup: restore that, or use --replace")
        if path.parent != self._root:
            raise CopyError(f"{path} is not in {self._root}: `wherry volume move` brings it there")
        replace = existing == "replace"
        overwrite = existing == "overwrite"
        incoming = await transfer.run_in_thread(
            lambda: IncomingTree(path, merge=not replace, overwrite=overwrite)
        )
        former = path.with_name(f"{transfer.volume}.{os.urandom(4).hex()}")
        try:
            await self._receive(transfer, transfer.channel, incoming)
            async with self._locks.lock_for(transfer.volume):
                if replace:
                    await self._wait_until_unused(transfer)
                volume = await self._get_volume(transfer.volume)
                if next_of(volume.metadata) or local_path.path_of(volume) != str(path):
                    raise CopyError(
                        "the volume is being moved or restored: import again after that"
                    )
                await transfer.run_in_thread(
                    lambda: incoming.replace(former) if replace else incoming.merge()
                )
        finally:
            transfer.thread.submit(incoming.discard)
        self._on_import()
        return Done(incoming.writer.tally, self._node, [str(former)] if replace else [])

    async def _receive(
        self, transfer: _Transfer, source: Channel, incoming: IncomingTree
    ) -> TreeTotals:
        """Receive a volume's files from `source`, and sync them to disk.

        Return the totals that the sender has counted.
        """
        transfer.progress = Progress("copying", incoming.writer.tally)
        sent = await source.receive_tree(incoming.write, transfer.thread)
        transfer.progress = Progress("syncing", incoming.writer.tally)
        await transfer.run_in_thread(incoming.sync)
        return sent.tally

    async def _fetch_from_peer(self, transfer: _Transfer) -> Done:
        suffix, node, host, port = map(transfer.parameter, ("id", "node", "host", "port"))
        if not (re.fullmatch("[a-z0-9]{1,32}", suffix) and re.fullmatch("[0-9]{1,5}", port)):
            raise CopyError("the parameters id and port are required")
        target = self._root / f"{transfer.volume}.{suffix}"
        incoming = await transfer.run_in_thread(IncomingTree, target)
        try:
            connection = await self._connect(node, host, int(port))
            try:
                await _request_volume(connection, node, transfer.volume)
                sent = await self._receive(transfer, Channel.over(connection), incoming)
            except UnavailableError as error:
                raise CopyError(f"reading from node {node}: {error}") from error
            finally:
                connection.writer.transport.abort()
            copy = TreeReader(incoming.path)
            transfer.progress = Progress("comparing", copy.tally)
            batches = copy.batches()
            while await transfer.run_in_thread(next, batches, None) is not None:
                pass
            if copy.tally.digest != sent.digest:
                raise CopyError(
                    f"the copy differs from the original: check the disk of {self._root}, "
                    "and that it keeps owners, modes and extended attributes"
                )
            await transfer.run_in_thread(incoming.move_into_place)
        finally:
            transfer.thread.submit(incoming.discard)
        return Done(sent, self._node, [str(target)])

    async def _connect(self, node: str, host: str, port: int) -> ClientConnection:
        ca, key, certificate = self._tls
        context = client_context(TlsFiles(certificate, key, ca), check_hostname=False)
        try:
            async with asyncio.timeout(_CONNECT_S):
                return await connect(host, port, context, limit=1 << 20)
        except (OSError, UnicodeError, OverflowError) as error:
            why = dial_failure(error)
            raise CopyError(f"cannot reach node {node} at {host}:{port}: {why}") from error


async def _check_present(transfer: _Transfer, paths: Sequence[Path]) -> None:
    for path in paths:
        if not await transfer.run_in_thread(path.exists):
            raise CopyError(
                f"{path} is missing: no pod has used the volume, or a different disk is mounted"
            )


async def _with_verdict(done: Done, moment: Moment) -> Done:
    """Add to `done` whether the files that were read of `moment` are of one moment."""
    if changed := await moment.changed_directory():
        done.why_live = f"{changed} has changed while it was read"
    done.is_one_moment = not changed
    done.paused_s = moment.paused_s
    return done


async def _request_volume(connection: ClientConnection, node: str, volume: str) -> None:
    """Request a volume's files from the agent of `node`, after checking its certificate's name."""
    from wherry.pki.certificates import identity  # loads cryptography, which few agents need

    tls: ssl.SSLObject = connection.writer.get_extra_info("ssl_object")
    user, _ = identity(tls.getpeercert(binary_form=True) or b"")
    if user != NODE_PREFIX + node:
        raise CopyError(f"{user!r} answers at the address of node {node}")
    target = f"/volumes/{volume}?action=send"
    headers = [("Host", node), *UPGRADE.items()]
    try:
        async with asyncio.timeout(SILENCE_S):
            answer = await send_request(connection, "POST", target, headers)
            if answer.status != 101:
                raise UnavailableError((await answer.read(1 << 16)).decode(errors="replace"))
    except TimeoutError as error:
        raise UnavailableError("no answer") from error
