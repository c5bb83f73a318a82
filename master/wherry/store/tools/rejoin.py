"""Prepares a member's directory to rejoin a cluster that was recovered without it.

The command asks the running members for the cluster and this member's new id, and writes an empty
log with them. The old directory is kept beside it and not used, because it may hold entries that
the cluster never had. After its start the member is a learner, until the leader has sent it
everything.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.wal import Wal
from wherry.store.rpc.framed_connections import Network
from wherry.store.rpc.peer import Welcome, ask_to_join
from wherry.store.tools.data_directory_builder import remove_partial_directory, swap_directories

ASIDE: Final = "before-rejoin"
BUILDING: Final = "rejoining"
_SEGMENT_BYTES: Final = 1 << 16


async def request_admission(network: Network, name: str, peers: Mapping[str, str]) -> Welcome:
    """Ask the other members in turn to admit the member `name`; return the `Welcome`.

    A recovered cluster keeps a learner's place for `name`, and tells its id. That is preferred to
    a voter's place, which a member of the old cluster offers if it still runs.

    Raises:
        UnavailableError: none does; says what each answered.
    """
    said = []
    as_voter: Welcome | None = None
    for other in sorted(set(peers) - {name}):
        try:
            answer = await ask_to_join(network, peers[other], name, peers[name])
        except (OSError, ValueError) as error:
            answer = str(error) or "no answer"
        if not isinstance(answer, Welcome):
            said.append(f"{other}: {answer}")
        elif answer.id:
            return answer
        else:
            as_voter = as_voter or answer
    if as_voter is not None:
        return as_voter
    raise UnavailableError(f"no member accepts {name}: {'; '.join(said) or 'there is nobody else'}")


def reset_directory(
    path: Path, name: str, welcome: Welcome, *, aside_as: str = ASIDE
) -> Path | None:
    """Replace the directory `path` by an empty log for the admitted member `name`.

    Return where the old directory is kept, or None if there was none.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    building = path.with_name(f"{path.name}.{BUILDING}")
    remove_partial_directory(building)
    disk = DirectoryDisk(building)
    try:
        wal = Wal(
            disk,
            cluster=welcome.cluster,
            member=name,
            fresh=True,
            member_id=welcome.id,
            base=welcome.base,
            segment_bytes=_SEGMENT_BYTES,
        )
        wal.sync()
        wal.close()
    finally:
        disk.close()
    aside = _unused_aside_path(path, aside_as)
    swap_directories(building, path, aside)
    return aside if aside.exists() else None


def _unused_aside_path(path: Path, aside_as: str) -> Path:
    """Return an unused path `PATH.aside_as-N`, to which the directory can be moved."""
    number = 1
    while (aside := path.with_name(f"{path.name}.{aside_as}-{number}")).exists():
        number += 1
    return aside
