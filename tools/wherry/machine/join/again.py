"""`wherry join --again`: a master gives up its store, and joins the cluster that the others run.

    1  the service stops
    2  the master waits until another one is ready, in a cluster that is not its store's
    3  the store becomes DIR/store.replaced-N
    4  the cluster's id and its masters are written
    5  the service starts; the empty store joins as a learner, and catches up

Step 2 lets the owner run this on the other masters before `wherry restore`, which needs them to be
stopped. A master without a usable store joins its own cluster too. A run that was killed after step
3 is such a master, so the next run completes it.

The master's own certificates admit it. If the other cluster has other keys or settings, a token
brings them, and the first join (`master.py`) takes the place of steps 2 and 4.
"""

import asyncio
import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.api.families import join_host_port
from wherry.machine.data_directory import FORMER_MASTERS
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.default_directory import service_of
from wherry.machine.join.join_token import JoinToken
from wherry.machine.life_cycle import Stage, begin_stage
from wherry.machine.masters.address_files import read_masters, read_or_empty, write_masters
from wherry.machine.masters.cluster_file import ClusterFile, parse_cluster_file
from wherry.machine.masters.membership import masters_of
from wherry.machine.masters.replaced_stores import set_store_aside
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.remedy_messages import StartMachine
from wherry.pki.tls import TlsFiles
from wherry.store.rpc.cluster_pin import pin_file, read_pin, write_pin
from wherry.store.rpc.probe import ProbedStore, ProbeFailure
from wherry.store.tools.inspection import inspect
from wherry.store.tools.old_cluster import probe_endpoints

WAIT_S: Final = 3600
_Found = tuple[str, Sequence[ClusterHost]]
"""A cluster's id, and its masters."""


def addresses_to_ask(directory: Path, host: ClusterHost, server: str) -> set[str]:
    """Return the addresses of the other masters, also those from before a restore here.

    Raises:
        ConfigError: there is none.
    """
    former = parse_cluster_file(read_or_empty(directory / FORMER_MASTERS)) or ClusterFile(())
    known = {each.address for each in (*read_masters(directory).masters, *former.masters)}
    if addresses := ({server} if server else known) - {host.address}:
        return addresses
    raise ConfigError(
        "nothing was changed: this master knows no other one. Name one with --server, or restore "
        "a backup or a snapshot with 'wherry restore SOURCE'"
    )


async def follow_other_masters(
    directory: Path, host: ClusterHost, addresses: set[str], say: Callable[[str], None]
) -> Path | None:
    """Perform steps 2 to 4; return where the old store is kept.

    Raises:
        ConfigError: no such cluster is ready in time, or it has another CA.
    """
    before = read_masters(directory)
    pin = pin_file(directory / "store.sock")
    store = directory / "store"
    is_whole = bool(before.datastore) or (store.is_dir() and inspect(store).usable)
    own = read_pin(pin) if is_whole else ""
    waited_s = 0
    while not (found := await _find_cluster(directory, host, before, addresses, own)):
        if waited_s == WAIT_S:
            raise ConfigError("no other master became ready; this one is stopped, and unchanged")
        if not waited_s:
            awaited = "a restored cluster" if own else "a quorum"
            say(f"wait for {awaited} at {', '.join(sorted(addresses))}")
            say(f"to give up, press Ctrl-C, and run: {StartMachine(service_of(directory))}")
        await asyncio.sleep(1)
        waited_s += 1
    cluster, masters = found
    kept = set_store_aside(directory)
    others = (each for each in masters if each.name != host.name)
    write_masters(directory, replace(before, masters=(*others, host)))
    write_pin(pin, cluster)
    return kept


async def _find_cluster(
    directory: Path, host: ClusterHost, before: ClusterFile, addresses: set[str], own: str
) -> _Found | None:
    """Return a cluster that serves, and whose id is not `own`, or that has removed `host`."""
    if before.datastore:
        async with etcd_key_copy.open_etcd(before.datastore) as etcd:
            record = await etcd_key_copy.read_record(etcd)
            masters = await etcd_key_copy.read_hosts(etcd)
        return (record.id, masters) if record and record.id not in ("", own) and masters else None
    endpoints = [join_host_port(each, before.ports["store-rpc"]) for each in sorted(addresses)]
    answers = await probe_endpoints(endpoints, [TlsFiles.for_identity(directory, "apiserver")])
    for answer in answers.values():
        if isinstance(answer, ProbedStore) and answer.status.ready:
            masters = masters_of(answer.members)
            if answer.status.cluster != own or all(each.name != host.name for each in masters):
                return answer.status.cluster, masters
    for endpoint, answer in answers.items():
        if answer is ProbeFailure.OTHER_AUTHORITY:
            raise ConfigError(
                f"the master at {endpoint} has another CA, so this one needs its keys: run 'wherry "
                "token create --role master' there, and 'wherry join --again TOKEN --server "
                "MASTER' here. This master is stopped, and unchanged"
            )
    return None


def give_up_cluster(directory: Path, token: JoinToken) -> Path | None:
    """Set the store aside, and the keys if `token` is for another CA; return where the store is."""
    ca = read_or_empty(directory / "pki/ca.crt")
    begin_stage(directory, Stage.JOINING)
    kept = set_store_aside(directory)
    if ca and not token.matches_ca(ca):
        names = (directory / f"before-restore-{number}" for number in itertools.count(1))
        aside = next(name for name in names if not name.exists())
        aside.mkdir(mode=0o700)
        (directory / "pki").rename(aside / "pki")
    return kept
