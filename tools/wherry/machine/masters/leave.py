"""Takes this master out of the store's members, before `wherry uninstall` stops it.

A voter counts for the majority whether it runs or not: the second of two masters that just went
away would stop the first. The other masters are asked too, so the machine's own store may be
stopped, or may have been removed by a run that was killed.
"""

from collections.abc import Callable
from pathlib import Path
from random import SystemRandom
from typing import Final

from wherry.api.errors import ConfigError, UnavailableError
from wherry.api.families import join_host_port
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.startup_store_check import cluster_id
from wherry.machine.machine_name import name_in_store
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.replaced_stores import set_store_aside
from wherry.machine.settings.last_start import last_settings
from wherry.pki.tls import TlsFiles, client_context
from wherry.store.members.membership import NOT_FOUND, MemberError, MemberInfo, RemoveMember
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.cluster_pin import ClusterPin, pin_file, read_pin
from wherry.store.rpc.framed_connections import SocketNetwork

AGREE_S: Final = 15.0
_HELP: Final = (
    "nothing was uninstalled. Start the masters that are down ('wherry status' names them), or "
    "give --keep-member: the others then still count this one as a member, until 'wherry store "
    "member remove' on one of them"
)


async def leave_store_members(
    directory: Path, say: Callable[[str], None], *, dry_run: bool
) -> bool:
    """Remove this master from the store's Raft members; return whether other masters remain.

    Raises:
        ConfigError: no majority answers, or the remaining masters would have none.
    """
    cluster = read_masters(directory)
    name = name_in_store(directory / "store") or last_settings(directory).name
    others = [master for master in cluster.masters if master.name != name]
    if cluster.datastore and others:
        say(f"remove master {name} from the list in etcd")
        if not dry_run:
            async with etcd_key_copy.open_etcd(cluster.datastore, cluster_id(directory)) as etcd:
                await etcd_key_copy.remove_host(etcd, name)
        return False
    socket = directory / "store.sock"
    if not name or not (directory / "store").is_dir() or not (others or socket.exists()):
        return False
    endpoints = [join_host_port(master.address, cluster.ports["store-rpc"]) for master in others]
    tls = client_context(TlsFiles.for_identity(directory, "apiserver")) if others else None
    client = StoreClient(
        [f"unix://{socket}", *endpoints],
        SocketNetwork(client_tls=tls),
        SystemRandom(),
        timeout_s=AGREE_S,
        pin=ClusterPin(read_pin(pin_file(socket))),
    )
    try:
        members = await client.members()
        own = next((member for member in members if member.name == name), None)
        if own is None:
            return bool(others)
        if all(member.learner for member in members if member != own):
            return False
        say(f"remove master {name} from the members of the store")
        if not dry_run:
            await _remove_member(client, own)
    except UnavailableError as error:
        if not others:  # a lone master that was killed has left its socket
            return False
        raise ConfigError(
            f"{name} is one of {len(others) + 1} masters, and they have no quorum, so it "
            f"cannot leave the store; {_HELP}"
        ) from error
    finally:
        await client.close()
    return True


async def _remove_member(client: StoreClient, own: MemberInfo) -> None:
    answer = await client.change_members(RemoveMember(own.id))
    if isinstance(answer, MemberError) and answer != NOT_FOUND:  # a repeated request finds none
        raise ConfigError(
            f"the other masters would have no quorum without {own.name} ({answer.message}); {_HELP}"
        )


def retire_store(directory: Path) -> Path | None:
    """Move a removed member's store away, so that the next start joins the others as a new one."""
    try:
        return set_store_aside(directory)
    except OSError as error:
        raise ConfigError(
            f"this master has left the store, but {directory / 'store'} cannot be moved aside "
            f"({error.strerror}): empty it, and run the command again with --keep-member"
        ) from error
