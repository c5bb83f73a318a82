"""Recovery from a lost majority: picks the best survivor and makes a cluster of one from it.

Without a majority it is unknown which writes were acknowledged. Entries beyond a survivor's commit
index may or may not have been, and all of them are kept. Entries that only the missing members had
are lost, and cannot be counted: an entry is acknowledged when *any* majority has it. So the best
survivor is the one that would win an election among them: the highest term of a last entry, then
the highest index.

The new directory is complete before it gets its name. A kill leaves one of these:

    DIR   DIR.recovering    DIR.before-recovery-*
    old   absent or partial   -                        begin again
    old   complete            -                        begin again
    -     complete            old                      give it its name: all that is left to do
    new   -                   old                      done
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.store.members import membership
from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft import snapshot
from wherry.store.raft.disk import CorruptError
from wherry.store.tools.data_directory_builder import (
    NewClusterConfig,
    SourceState,
    build_directory,
    put_in_place,
    swap_directories,
)
from wherry.store.tools.inspection import Inspection, inspect, replay_to_state
from wherry.store.tools.read_only_directory import ReadOnlyDirectory

ASIDE: Final = "before-recovery"
BUILDING: Final = "recovering"


class Survivor(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A summary of one member's directory, which can be sent as JSON to the machine of `recover`.

    Attributes:
        directory: On the machine where it was looked at.
        damage: Why it cannot be used; empty if it can.
        peers: The voters that it knows of, and where they listen; empty if only its flags say.
        fresh: Its disk was new and had not been given everything yet.
        last_index, last_term: Of the last entry.
        committed: Up to here it knew entries to be committed.
        revision, keys: Of the state after its last entry.
        written_at: When its last entry was written, to the second, in seconds since 1970; where
            no record says that, when its newest file was, and `of_file` is true: a restart
            writes, too.
    """

    directory: str
    damage: tuple[str, ...] = ()
    member: str = ""
    cluster: str = ""
    peers: dict[str, str] = {}
    fresh: bool = False
    term: int = 0
    last_index: int = 0
    last_term: int = 0
    committed: int = 0
    snapshot_index: int = 0
    revision: int = 0
    keys: int = 0
    written_at: float = 0.0
    of_file: bool = True

    @property
    def rank(self) -> tuple[bool, int, int]:
        """Return the sort key by which the best survivor is chosen."""
        return (not self.fresh, self.last_term, self.last_index)


@dataclass(frozen=True, slots=True)
class SurvivorChoice:
    """The surviving member to recover the store from, and the warnings to show before that."""

    best: Survivor
    majority: bool  # the survivors could elect a leader: there is nothing to recover from
    warnings: tuple[str, ...]


def summarize_survivor(path: Path) -> Survivor:
    """Summarize a stopped member's directory; damage is reported in the result, not raised."""
    found = inspect(path)
    disk = ReadOnlyDirectory(path)
    changed_at = max(disk.changed_at(file.name) for file in found.files)
    wal = found.wal
    meta = found.meta
    if not found.usable or wal is None or meta is None:
        damage = [*found.damage, *_restore_hint(found)]
        return Survivor(directory=str(path), damage=tuple(damage), written_at=changed_at)
    index, state = replay_to_state(found)
    return Survivor(
        directory=str(path),
        member=meta.member,
        cluster=meta.cluster,
        peers=_voters(found),
        fresh=wal.fresh,
        term=wal.term,
        last_index=index,
        last_term=last_term(found),
        committed=min(max(wal.commit, found.newest.index if found.newest else 0), index),
        snapshot_index=found.newest.index if found.newest else 0,
        revision=state.revision,
        keys=state.live_key_count,
        written_at=wal.written_ms / 1000 or changed_at,
        of_file=not wal.written_ms,
    )


def _restore_hint(found: Inspection) -> list[str]:
    if found.newest is None:
        return []
    file = found.path / found.newest.name
    return [f"what it held at entry {found.newest.index} can be restored: snapshot restore {file}"]


def _voters(found: Inspection) -> dict[str, str]:
    known = newest_membership(found)
    return {one.key: one.peer for one in known.voters} if known is not None else {}


def newest_membership(found: Inspection) -> membership.MemberConfiguration | None:
    """Return a directory's newest membership; None if only the flags named the members."""
    wal = found.wal
    if wal is None:
        return None
    index = 0
    payload = wal.base
    if found.newest is not None:
        header = snapshot.read_header(ReadOnlyDirectory(found.path), found.newest.name)
        index = header.members_index
        payload = header.members or payload
    if wal.configurations and wal.configurations[-1][0] > index:
        payload = wal.configurations[-1][1]
    return membership.decode(payload) if payload else None


def last_term(found: Inspection) -> int:
    """Return the term of the last entry, in the log or else in the snapshot."""
    terms = [found.newest.term] if found.newest else []
    if found.wal is not None and found.wal.entries:
        terms.append(found.wal.entries[-1][2])
    return max(terms, default=0)


def choose_survivor(survivors: Sequence[Survivor]) -> SurvivorChoice:
    """Pick the best survivor, with warnings about the consequences.

    Raises:
        ConfigError: none is usable, or they are of different clusters.
    """
    usable = [one for one in survivors if not one.damage]
    if not usable:
        why = "; ".join(text for one in survivors for text in one.damage)
        raise ConfigError(f"no survivor can be used: {why or 'none was given'}")
    if len({one.cluster for one in usable}) > 1:
        raise ConfigError(
            f"the survivors belong to different clusters: {sorted({one.cluster for one in usable})}"
        )
    if len({one.member for one in usable}) < len(usable):
        raise ConfigError("a member was given twice")
    best = max(usable, key=lambda one: one.rank)
    size = max(len(one.peers) for one in usable)
    solid = sum(not one.fresh for one in usable)
    return SurvivorChoice(best, bool(size) and solid > size // 2, tuple(_warnings(best, usable)))


def _warnings(best: Survivor, usable: Sequence[Survivor]) -> list[str]:
    committed = max(one.committed for one in usable)
    open_entries = max(0, best.last_index - committed)
    said = [
        f"entries up to {min(committed, best.last_index)} are known to have been committed: kept",
        f"{open_entries} entries after that may or may not have been acknowledged: kept",
        "entries that only the missing members held are lost; their number, if any, is "
        "unknown: compare the last write here with when the others stopped",
    ]
    if best.last_index < committed:
        said.append(
            f"LOST: entries {best.last_index + 1} to {committed} are known to have been committed, "
            "and no usable survivor holds them"
        )
    if best.fresh:
        said.append(f"{best.member}'s disk was new: it had not caught up when it stopped")
    return said


def recovered_cluster_config(
    cluster: str, member: str, peers: Mapping[str, str]
) -> NewClusterConfig:
    """Return a recovered cluster's membership: `member` votes, the other peers are learners.

    The learners are promoted automatically when they are back and have caught up.

    Args:
        cluster: The new cluster's identity.
        member: Who has the state, and alone votes.
        peers: Where everybody listens, by name.
    """
    names = sorted(peers)
    everybody = membership.initial_configuration(
        cluster, names, [peers[name] for name in names]
    ).members
    members = tuple(msgspec.structs.replace(one, learner=one.name != member) for one in everybody)
    returning = tuple(one.id for one in members if one.learner)
    return NewClusterConfig(cluster, MemberConfiguration(members, (), returning))


def recover(path: Path, founded: NewClusterConfig, *, bump: int) -> Path:
    """Replace a survivor's directory by that of a one-member cluster; return the old one's path.

    Raises:
        CorruptError: it cannot be used.
        ConfigError: it is not there.
    """
    building = path.with_name(f"{path.name}.{BUILDING}")
    aside = path.with_name(f"{path.name}.{ASIDE}-{founded.cluster}")
    found = inspect(path)
    if found.meta is None or not found.usable:
        raise CorruptError("; ".join(found.damage) or f"{path} does not name its member")
    index, state = replay_to_state(found)
    origin = SourceState(state, index, max(last_term(found), 1))
    build_directory(building, origin, found.meta.member, founded, bump=bump, fresh=False)
    swap_directories(building, path, aside)
    return aside


def finish_interrupted_recovery(path: Path) -> bool:
    """Finish a recovery that was killed between its two renames; return whether there was one."""
    building = path.with_name(f"{path.name}.{BUILDING}")
    if path.exists() or not building.is_dir():
        return False
    if not any(path.parent.glob(f"{path.name}.{ASIDE}-*")):
        raise ConfigError(f"{path} is not there, and {building} does not come from it")
    if not inspect(building).usable:
        raise ConfigError(f"{path} is not there, and {building} is not complete")
    put_in_place(building, path)
    return True
