"""Header and errors of connections that the API server opens through an agent."""

import os
import ssl
from typing import Final

AGENT_IP: Final = "AgentIP"
"""Type of the address at which the agent of a hollow node listens, whose InternalIP is made up."""
NODE_HEADER: Final = "x-node-name"
"""Names the node to an agent process of several nodes; only the API server sets it."""


def dial_failure(error: Exception) -> str:
    """Describe a connection error as Go's `net` does after `dial tcp HOST:PORT: `."""
    match error:
        case TimeoutError() if not error.errno:
            return "i/o timeout"
        case ssl.SSLError():
            reason = getattr(error, "reason", "") or str(error)  # only OpenSSL's own have one
            return f"tls: {reason.lower().replace('_', ' ')}"
        case OSError() if error.errno and error.errno > 0:
            # asyncio's own text names a call of Python's
            return f"connect: {os.strerror(error.errno).lower()}"
        case _:
            return str(error) or type(error).__name__
