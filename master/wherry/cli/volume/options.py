"""The flags and the API connection that all subcommands of `wherry volume` share."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import wraps
from typing import Any

from wherry.cli.access import Context, Kubeconfig, Namespace, load
from wherry.client.rest import RestApi
from wherry.process.flags import with_flags, with_parameters


@dataclass(frozen=True, slots=True, kw_only=True)
class _Cluster:
    namespace: Namespace = ""
    kubeconfig: Kubeconfig = None
    context: Context = ""


def with_cluster(work: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Wrap `async def work(api, namespace, ...)` as a command with -n, --kubeconfig, --context.

    Each `Annotated` parameter of `work` becomes a flag too.
    """

    @wraps(work)
    def run(flags: _Cluster, **arguments: Any) -> None:
        async def connected() -> None:
            config = load(flags.kubeconfig, flags.context)
            async with RestApi(config, user_agent="wherry-volume") as api:
                await work(api, flags.namespace or api.config.namespace, **arguments)

        asyncio.run(connected())

    return with_parameters(with_flags(_Cluster)(run))
