"""A rotation's state and the masters' reports in the store.

    /wherry/rotation/state           written by the command
    /wherry/rotation/masters/NAME    written by that master

Masters reach the store by its Unix socket, which needs none of the credentials that change.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from wherry.machine.certificates.pairs import Pairs
from wherry.machine.rotation.sealing import sign, verified
from wherry.machine.rotation.steps import Report, State
from wherry.store import retired
from wherry.store.kv import Compare, DeleteRange, Op, Put, Range, Store, Target, prefix_end

PREFIX: Final = b"/wherry/rotation/"
STATE: Final = PREFIX + b"state"
_REPORTS: Final = PREFIX + b"masters/"


@dataclass(frozen=True, slots=True)
class Found:
    """A rotation's state and the masters' reports, as read from the store.

    Attributes:
        revision: Of the state; 0 if there is none.
        state: None if there is none, or no authority of this machine has signed it.
        reports: Those of this rotation with a valid signature, by name.
    """

    revision: int
    state: State | None
    reports: Mapping[str, Report]


class Records:
    """Reads and writes a rotation's state and reports in the store, signed with the CA key.

    The store's errors are passed on.
    """

    def __init__(self, store: Store, pairs: Pairs) -> None:
        self._store = store
        self._pairs = pairs

    async def any_locally(self) -> bool:
        """Tell whether the local store replica holds a rotation's state, by a serializable read."""
        return bool((await self._store.range(Range(STATE), serializable=True)).kvs)

    async def read(self) -> Found:
        """Read the state and the reports, linearizably."""
        kvs = (await self._store.range(Range(PREFIX, prefix_end(PREFIX)))).kvs
        stored, authorities = (
            next((kv for kv in kvs if kv.key == STATE), None),
            self._pairs.read("ca"),
        )
        if stored is None:
            return Found(0, None, {})
        state = verified(stored.value, State, authorities)
        reports = (verified(kv.value, Report, authorities) for kv in kvs if kv is not stored)
        own = {one.name: one for one in reports if one and state and one.id == state.id}
        return Found(stored.mod_revision, state, own)

    async def write(self, state: State, revision: int) -> bool:
        """Store `state` if the stored one still has `revision`; return False if it has changed."""
        return await self._change(revision, Put(STATE, self.signed(state)))

    async def report(self, report: Report) -> None:
        """Store a master's progress report, unless the rotation has already ended."""
        put = Put(_REPORTS + report.name.encode(), self.signed(report))
        await self._store.txn([Compare(STATE, Target.MOD, ">", 0)], [put])

    async def delete(self, revision: int) -> bool:
        """Delete the rotation's state and reports, if the state still has `revision`.

        Return False if another command has changed the state.
        """
        return await self._change(revision, DeleteRange(PREFIX, prefix_end(PREFIX)))

    async def finish(self, found: Found) -> bool:
        """Delete the rotation as `delete` does, and add what it has replaced to the retired list."""
        listed = await retired.read(self._store)
        for report in found.reports.values():
            listed |= report.retired
        return await self._change(
            found.revision, DeleteRange(PREFIX, prefix_end(PREFIX)), retired.put(listed)
        )

    def signed(self, value: State | Report) -> bytes:
        """Serialise a state or report, and sign it with this master's CA key."""
        return sign(value, self._pairs.read("ca", "key"))

    async def _change(self, revision: int, *changes: Op) -> bool:
        unchanged = Compare(STATE, Target.MOD, "=", revision)
        return (await self._store.txn([unchanged], changes)).succeeded
