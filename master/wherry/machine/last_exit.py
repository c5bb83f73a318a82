"""Records why `wherry up` has ended, for `wherry status`.

The record is part of the lock file. That file is written in place, so a full disk takes the record,
and the next command that holds the data directory, such as `wherry restore`, ends its validity.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable

from wherry.api.errors import ConfigError
from wherry.machine.lock import Holder, Lock
from wherry.process.run import Runtime, leaves


async def record_exit(
    main: Callable[[Runtime], Awaitable[None]], lock: Lock, runtime: Runtime
) -> None:
    """Run `main`; if it fails or is cancelled, record how and why in the lock file."""
    try:
        await main(runtime)
    except (Exception, asyncio.CancelledError) as error:
        ended, message = _reason(error)
        now_s = runtime.clock.now()
        lock.describe(
            Holder("wherry up", os.getpid(), ended=ended, ended_at_s=now_s, message=message)
        )
        raise


def _reason(error: BaseException) -> tuple[str, str]:
    if isinstance(error, asyncio.CancelledError):
        return "stopped", ""
    causes = list(leaves(error))
    if bugs := [cause for cause in causes if not isinstance(cause, ConfigError)]:
        return "crashed", f"{type(bugs[0]).__name__}: {bugs[0]}"
    return "refused", "; ".join(dict.fromkeys(map(str, causes)))
