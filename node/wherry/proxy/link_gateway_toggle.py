"""Runs the gateway of linked clusters while the add-on multicluster is on.

The gateway's code is imported only then.

The add-on has a Service of a fixed name, which the proxy sees without a watch of its own.
"""

import asyncio
import logging
from pathlib import Path
from random import Random
from typing import Any, Final

from wherry.api.clock import Clock
from wherry.api.objects import Service
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.host.netns_thread import HostError

log = logging.getLogger(__name__)
SWITCH: Final = "kube-system/wherry-multicluster"
CHECKPOINT: Final = "links.json"
_RETRY_S: Final = 5.0


async def run_gateway_while_enabled(
    services: Informer[Service],
    node: str,
    pod_cidr: str,
    state_dir: Path,
    api: Api,
    clock: Clock,
    rng: Random,
) -> None:
    """Run the link gateway whenever the add-on multicluster is on, until cancelled.

    After a restart, a gateway with a checkpoint resumes at once, without an API server.
    """
    checkpoint = state_dir / CHECKPOINT
    flipped = asyncio.Event()

    def on_service_change(old: Any, new: Any) -> None:
        if (new or old).metadata.key == SWITCH:
            flipped.set()

    async def wait_for_switch(*, on: bool) -> None:
        await services.synced.wait()
        while (SWITCH in services.items) != on:
            flipped.clear()
            await flipped.wait()

    services.add_listener(on_service_change)
    while True:
        if not checkpoint.exists():
            await wait_for_switch(on=True)
        from wherry.proxy.link.gateway import remove_link_gateway, run_link_gateway

        async with asyncio.TaskGroup() as tasks:
            holding = run_link_gateway(node, pod_cidr, checkpoint, api, clock, rng)
            task = tasks.create_task(holding, name="link-gateway")
            await wait_for_switch(on=False)
            task.cancel()
        try:
            await remove_link_gateway(checkpoint)
        except HostError as error:
            log.warning("the tunnels to linked clusters are not removed: %s", error)
            await asyncio.sleep(_RETRY_S)
