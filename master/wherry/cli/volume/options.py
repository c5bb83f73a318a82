"""The flags and the API connection that all subcommands of `wherry volume` share."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import wraps
from pathlib import Path
from typing import Any

import click

from wherry.cli.access import cluster_options, load
from wherry.client.rest import RestApi


def with_cluster(work: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Wrap `async def work(api, namespace, ...)` as a command with -n, --kubeconfig, --context."""

    @click.option("-n", "--namespace", default="", help="Of the claim.  [default: the context's]")
    @cluster_options
    @wraps(work)
    def run(namespace: str, kubeconfig: Path | None, context: str, **arguments: Any) -> None:
        async def connected() -> None:
            async with RestApi(load(kubeconfig, context), user_agent="wherry-volume") as api:
                await work(api, namespace or api.config.namespace, **arguments)

        asyncio.run(connected())

    return run
