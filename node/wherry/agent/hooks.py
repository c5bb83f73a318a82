"""postStart and preStop hooks."""

import asyncio
from typing import Final

from wherry.agent.lifecycle_views import LifecycleHandler
from wherry.agent.probe_http import http_get
from wherry.agent.probes import port_number
from wherry.agent.runtime import Runtime, RuntimeRefusedError
from wherry.agent.views import Container
from wherry.api.errors import UnavailableError

TIMEOUT_S: Final = 24 * 3600.0
"""Hooks have no timeout of their own; the end of the grace period cancels them."""


async def run_hook(
    runtime: Runtime, hook: LifecycleHandler, container: Container, container_id: str, pod_ip: str
) -> str:
    """Run a hook; return why it failed, "" if it did not."""
    try:
        if hook.exec is not None:
            result = await runtime.exec_sync(container_id, hook.exec.command, TIMEOUT_S)
            return "" if result.exit_code == 0 else f"exited with {result.exit_code}"
        if hook.http_get is not None:
            host, port = hook.http_get.host or pod_ip, port_number(hook.http_get.port, container)
            if port is None or not host:
                return f"couldn't find address and port: {hook.http_get.port}"
            # Any status will do: the container has been told.
            await http_get(hook.http_get, host, port, TIMEOUT_S, "lifecycle")
            return ""
    except (RuntimeRefusedError, UnavailableError) as error:
        return str(error)
    if hook.sleep is None:
        return "invalid handler: hooks are exec, httpGet or sleep"
    await asyncio.sleep(hook.sleep.seconds)
    return ""
