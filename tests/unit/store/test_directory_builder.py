"""The directory of a new cluster's only member, which a restore builds from a state."""

from pathlib import Path

import pytest

from support.store.files import write_member
from wherry.api.errors import ConfigError
from wherry.store.kv import CompactedError
from wherry.store.members import membership
from wherry.store.mvcc.log_commands import Registered
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.wal import CONFIGURATION, Wal
from wherry.store.tools.data_directory_builder import SourceState, build_directory, first_session_id
from wherry.store.tools.inspection import inspect, newest_membership, replay_to_state
from wherry.store.tools.read_only_directory import lock_directory

NEW = "aa00000000000000"


@pytest.fixture
def built(tmp_path: Path) -> Path:
    write_member(tmp_path / "old", count=9)
    _, old = replay_to_state(inspect(tmp_path / "old"))
    old._register_session()
    build_directory(tmp_path / "new", SourceState(old, 9, 2), NEW, "m", "10.0.0.1:2380", bump=1000)
    return tmp_path / "new"


def test_new_cluster_has_one_member_and_all_data(built: Path) -> None:
    new = inspect(built)
    assert new.damage == []
    assert (new.meta.cluster, new.meta.member, new.meta.fresh) == (NEW, "m", False)
    assert newest_membership(new) == membership.initial_configuration(NEW, ["m"], ["10.0.0.1:2380"])
    index, state = replay_to_state(new)
    assert (index, state.revision, state.live_key_count) == (9, 1009, 8)
    with pytest.raises(CompactedError):
        next(state.events_between(9, 1009))


def test_sessions_are_never_given_twice(built: Path) -> None:
    _, state = replay_to_state(inspect(built))
    assert state.header().sessions == []
    assert state._register_session() == Registered(first_session_id(NEW))
    assert first_session_id("00000001" * 2) - first_session_id("00000000" * 2) >= 1 << 28


def test_members_that_changed_are_known_from_the_log(tmp_path: Path) -> None:
    write_member(tmp_path / "d", count=5)
    disk = DirectoryDisk(tmp_path / "d")
    log = Wal(disk, cluster="c", member="m")
    now = membership.initial_configuration("c", ["m1", "m2"], ["10.0.0.1:1", "10.0.0.2:1"])
    log.append(CONFIGURATION + membership.encode(now), 6, 2)
    log.sync()
    log.close()
    disk.close()
    assert newest_membership(inspect(tmp_path / "d")) == now


def test_a_running_members_directory_is_refused(built: Path) -> None:
    with (
        lock_directory(built),
        pytest.raises(ConfigError, match="is in use by a store process"),
        lock_directory(built),
    ):
        pass
