"""postStart and preStop hooks."""

import asyncio
from typing import Final

from msgspec.structs import replace

from wherry.agent.probe.dial import Dialer
from wherry.agent.probe.results import port_number
from wherry.agent.probe.runner import http_get
from wherry.agent.runtime.interface import Runtime, RuntimeRefusedError
from wherry.agent.spec.lifecycle_views import HttpGetAction, LifecycleHandler
from wherry.agent.spec.views import Container
from wherry.api.errors import UnavailableError

TIMEOUT_S: Final = 24 * 3600.0
"""Hooks have no timeout of their own; the end of the grace period cancels them."""
_NO_TLS: Final = ("tls: WRONG_VERSION_NUMBER", "tls: RECORD_LAYER_FAILURE")


async def run_hook(
    runtime: Runtime,
    hook: LifecycleHandler,
    container: Container,
    container_id: str,
    dialer: Dialer,
) -> str:
    """Run a hook; return why it failed, "" if it did not."""
    try:
        if hook.exec is not None:
            result = await runtime.exec_sync(container_id, hook.exec.command, TIMEOUT_S)
            return "" if result.exit_code == 0 else f"exited with {result.exit_code}"
        if hook.http_get is not None:
            host = hook.http_get.host or dialer.pod_ip
            port = port_number(hook.http_get.port, container)
            if port is None or not host:
                return f"couldn't find address and port: {hook.http_get.port}"
            await _send_http_hook(hook.http_get, host, port, dialer)
            return ""
    except (RuntimeRefusedError, UnavailableError) as error:
        return str(error)
    if hook.sleep is None:
        return "invalid handler: hooks are exec, httpGet or sleep"
    await asyncio.sleep(hook.sleep.seconds)
    return ""


async def _send_http_hook(action: HttpGetAction, host: str, port: int, dialer: Dialer) -> None:
    """Send the request of an `httpGet` hook; any HTTP status counts as success.

    As under the kubelet, HTTPS falls back to HTTP if the server speaks no TLS.
    """
    try:
        await http_get(action, host, port, TIMEOUT_S, "lifecycle", dialer)
    except UnavailableError as error:
        if action.scheme != "HTTPS" or not str(error).endswith(_NO_TLS):
            raise
        headers = [each for each in action.http_headers if each.name.lower() != "authorization"]
        await _send_http_hook(
            replace(action, scheme="HTTP", http_headers=headers), host, port, dialer
        )
