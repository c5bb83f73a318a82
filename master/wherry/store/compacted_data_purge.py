"""Removes compacted values from one member's disk.

Compaction forgets old values in memory. Three places still hold them: the log's segments, the two
snapshots, and the results that sessions keep for a repeated command, which have the previous value
of each put and are part of every new snapshot.

So the member ends the sessions that have results, begins a new segment, and takes two snapshots
after entries of that segment. The ordinary rule (two snapshots, and the log from the older one on)
then deletes every older file, and a crash at any point leaves what it always leaves. A client
whose session has ended opens another.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.mvcc.log_commands import Forget, encode_command
from wherry.store.raft.state_machine import NoResult
from wherry.store.replica import Replica

_ANSWER_S: Final = 10.0


async def purge_compacted(replica: Replica) -> None:
    """Replace this member's log segments and snapshots, so that no compacted value is left.

    Raises:
        UnavailableError: there is no leader.
    """
    await _await_reply(replica.read_index)
    for session, _, results in replica.state.header().sessions:
        if results:
            await _close_session(replica, session)
    replica.node.begin_segment()
    for _ in range(2):
        await _close_session(replica, 0)  # no such session: an entry that changes nothing
        await _await_reply(replica.read_index)
        await replica.node.take_snapshot()


async def _close_session(replica: Replica, session: int) -> None:
    await _await_reply(partial(replica.propose, encode_command(Forget(session))))


async def _await_reply(ask: Callable[[Callable[[object], None]], None]) -> None:
    replies = asyncio.Queue[object]()
    ask(replies.put_nowait)
    try:
        reply = await asyncio.wait_for(replies.get(), _ANSWER_S)
    except TimeoutError:
        reply = NoResult.UNKNOWN
    if isinstance(reply, NoResult):
        raise UnavailableError(reply.value)
