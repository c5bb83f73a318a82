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
from typing import Final

from wherry.api.clock import Clock
from wherry.client.api import Api
from wherry.host.file import DiskFile
from wherry.host.netns_thread import HostError, HostThread
from wherry.host.nft import NftCommand, delete_table_script
from wherry.host.policy_request import CHECKPOINT
from wherry.process.failure_log import FailureLogger
from wherry.process.health import Health
from wherry.proxy.policy.enforcer import Enforcer, PolicyConfig, PolicyHost
from wherry.proxy.policy.render import TABLE
from wherry.proxy.policy.sandbox_socket import serve

log = logging.getLogger(__name__)
_RETRY_S: Final = 10.0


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
        checkpoint = DiskFile(state_dir / CHECKPOINT)
        forget = partial(_delete_conntrack_entries, thread)
        host = PolicyHost(NftCommand(thread), checkpoint, thread.write_sysctl, forget)
        enforcer = Enforcer(config, api, host, clock, rng)
        health.add_check("network-policies", enforcer.not_ready_reason)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(enforcer.run(), name="policy-enforcer")
            tasks.create_task(serve(state_dir, enforcer.enforce), name="policy-server")


async def remove_policy_rules(host: HostThread, state_dir: Path) -> None:
    """Remove the rules and the checkpoint of NetworkPolicies, which another program now enforces.

    A drop in one table is final, so rules that stayed would overrule that program for ever.
    """
    failures = FailureLogger(log, "the rules of NetworkPolicies are removed")
    while True:
        try:
            if shutil.which("nft"):
                await NftCommand(host).apply(delete_table_script(TABLE))
            (state_dir / CHECKPOINT).unlink(missing_ok=True)
        except (HostError, OSError) as error:
            failures.record_failure(f"the rules of NetworkPolicies are not removed: {error}")
            await asyncio.sleep(_RETRY_S)
        else:
            failures.record_success()
            return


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
