"""What an owner or a tool puts in the place of a member's directory, on simulated disks."""

import tempfile
from pathlib import Path
from random import Random

from support.store.memory import recovered
from support.store.sim import SimDisk
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.entry import COMMAND
from wherry.store.raft.state_machine import RaftConfig
from wherry.store.raft.wal import Wal
from wherry.store.tools.data_directory_builder import SourceState, build_directory

RESTORED = "0123456789abcdef"
"""The id of a restored cluster."""


def restored(config: RaftConfig, backup: SimDisk) -> SimDisk:
    """Return what `wherry restore` makes of a member's data: a cluster of one, with a new id."""
    state = MvccState()
    node = recovered(config, backup, state)
    assert node._wal is not None
    index = 1
    term = 1
    for command, index, term in node._wal.entries:  # noqa: B007  # the last ones are wanted
        if index > node.applied_index and command[:1] == COMMAND:
            state.apply(command[1:])
    disk = SimDisk(Random(0))
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch) / "store"
        origin = SourceState(state, index, max(term, 1))
        build_directory(path, origin, RESTORED, config.name, "", bump=1_000_000)
        for file in sorted(path.glob("0*")):
            copy = disk.create(file.name)
            copy.append(file.read_bytes())
            copy.sync()
    return disk


def begin_anew(disk: SimDisk, config: RaftConfig, members: bytes) -> None:
    """Replace the files by an empty log that knows the members, as `diverged_directory.py` does."""
    disk.wipe()
    wal = Wal(
        disk,
        cluster=config.cluster,
        member=config.name,
        base=members,
        segment_bytes=config.segment_bytes,
    )
    wal.sync()
