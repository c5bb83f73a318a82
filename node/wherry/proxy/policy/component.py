"""Assembles the NetworkPolicy enforcer and its socket, as a task of `wherry proxy`."""

import asyncio
import logging
import shutil
from collections.abc import Iterable
from contextlib import closing
from functools import partial
from itertools import product
from pathlib import Path
from random import Random

from wherry.api.clock import Clock
from wherry.client.api import Api
from wherry.host.file import DiskFile
from wherry.host.netns_thread import HostError, HostThread
from wherry.host.nft import NftCommand
from wherry.host.policy_request import CHECKPOINT
from wherry.process.health import Health
from wherry.proxy.policy.enforcer import Enforcer, PolicyConfig, PolicyHost
from wherry.proxy.policy.sandbox_socket import serve

log = logging.getLogger(__name__)


async def enforce_policies(
    config: PolicyConfig,
    state_dir: Path,
    api: Api,
    health: Health,
    clock: Clock,
    rng: Random,
    netns: str = "",
) -> None:
    """Enforce NetworkPolicies on this node and answer the agent, until cancelled.

    The enforcer has a thread of its own, so that a new pod does not wait for Services' rules.
    """
    with closing(HostThread(netns)) as thread:
        checkpoint, forget = (
            DiskFile(state_dir / CHECKPOINT),
            partial(_delete_conntrack_entries, thread),
        )
        host = PolicyHost(NftCommand(thread), checkpoint, thread.write_sysctl, forget)
        enforcer = Enforcer(config, api, host, clock, rng)
        health.add_check("network-policies", enforcer.not_ready_reason)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(enforcer.run(), name="policy-enforcer")
            tasks.create_task(serve(state_dir, enforcer.enforce), name="policy-server")


async def _delete_conntrack_entries(host: HostThread, addresses: Iterable[str]) -> None:
    """Delete the conntrack entries from and to `addresses`; raise `HostError` on failure.

    The whole table has to be searched at each start of a pod, for which pyroute2 is too slow.
    """
    if shutil.which("conntrack") is None:
        log.warning("a new pod may inherit its address's connections: install conntrack")
        return
    for address, side in product(addresses, ("--orig-src", "--reply-src")):
        try:
            await host.run(["conntrack", "--delete", side, address])
        except HostError as error:
            if " 0 flow entries" not in str(error):
                raise
