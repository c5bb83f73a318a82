"""What a backup of a stopped master refuses, what it warns of, and what a restore makes of it."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from support.store.files import write_member
from wherry.api.errors import ConfigError
from wherry.cli.main import wherry
from wherry.client.clock import SystemClock
from wherry.machine.backup.archive_metadata import LAST_START, LastStart
from wherry.machine.backup.prepare import RestoreRequest, prepare_restore
from wherry.machine.backup.restore import perform_restore
from wherry.machine.backup.retired_credentials import OUTDATED
from wherry.machine.backup.source import load_source
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.masters.address_files import write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.recovery.master_archive_hook import send_master_archive
from wherry.machine.step_back.store_state import apply_writes
from wherry.pki.certificates import create_signing_key
from wherry.store import retired_keys
from wherry.store.kv import Put
from wherry.store.mvcc.log_commands import NOBODY, encode_command, transaction_command
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.wal_format import read_wal_meta
from wherry.store.rpc.cluster_pin import pin_file, write_pin
from wherry.store.tools.inspection import inspect
from wherry.store.tools.read_only_directory import ReadOnlyDirectory

HOSTS = (ClusterHost("m", "127.0.0.1"), ClusterHost("m2", "127.0.0.2"))


def restore(file, directory, **flags):
    return perform_restore(
        prepare_restore(load_source(file, directory, str), directory, RestoreRequest(**flags))
    )


@pytest.fixture
def master(tmp_path: Path) -> Path:
    directory = tmp_path / "old"
    initialise_cluster(ClusterInitOptions(directory, HOSTS[:1], HOSTS[:1]), now_s=1_800_000_000)
    write_member(directory / "store", count=9, snapshot_at=5)
    start = LastStart({"name": "m", "address": "127.0.0.1"}, str(directory), "/")
    (directory / LAST_START).write_bytes(msgspec.json.encode(start))
    return directory


def back_up(master: Path, file: Path) -> str:
    done = CliRunner().invoke(wherry, ["backup", "--plain", str(file), "--data-dir", str(master)])
    assert done.exit_code == 0, done.output
    return done.output


@pytest.mark.parametrize("masters", [1, 2])
def test_stale_data_warning_appears_only_with_several_masters(
    master: Path, tmp_path: Path, masters: int
) -> None:
    write_masters(master, ClusterFile(HOSTS[:masters], {}))
    said = back_up(master, tmp_path / "b.tar")
    assert ("lacks what the others have written since" in said) == (masters == 2)


def test_a_half_restored_master_sends_no_nightly_archive(master: Path) -> None:
    async def send(_file: Path) -> str:
        pytest.fail("it would become the newest backup")

    (master / "restore.unfinished").touch()
    with pytest.raises(ConfigError, match="'wherry restore' did not finish"):
        asyncio.run(send_master_archive(master, SystemClock(), send))


def test_a_restored_member_knows_its_id_at_once(master: Path, tmp_path: Path) -> None:
    back_up(master, tmp_path / "b.tar")
    restore(tmp_path / "b.tar", tmp_path / "new")
    log = inspect(tmp_path / "new/store").wal
    assert log is not None
    assert log.member_id
    assert not log.fresh


def test_key_rotated_by_an_earlier_release_is_restored_only_with_force(
    master: Path, tmp_path: Path
) -> None:
    """Such a release kept no list of retired credentials."""
    back_up(master, file := tmp_path / "b.tar")
    write_pin(
        pin_file(master / "store.sock"), read_wal_meta(ReadOnlyDirectory(master / "store")).cluster
    )
    key = master / "pki/sa.key"
    new = create_signing_key()
    key.write_bytes(new)
    with pytest.raises(ConfigError, match="from before 'wherry rotate service-account'"):
        restore(file, master)
    assert key.read_bytes() == new
    assert "work again" in " ".join(restore(file, master, force=True))
    assert key.read_bytes() != new


def test_a_restore_that_keeps_the_credentials_deletes_the_join_tokens() -> None:
    state = MvccState()
    secrets = [b"/registry/secrets/kube-system/" + name for name in (b"bootstrap-token-a", b"mine")]
    writes = [*(Put(key, b"{}") for key in secrets), retired_keys.build_put_op({"old": "ca"})]
    state.apply(encode_command(transaction_command(NOBODY, (), writes, ())))
    apply_writes(state, OUTDATED)
    assert [state.current_version(key) is not None for key in secrets] == [False, True]
    assert retired_keys.parse(state.current_version(retired_keys.KEY).value) == {"old": "ca"}


def test_keep_credentials_is_rejected_on_an_empty_machine(master: Path, tmp_path: Path) -> None:
    back_up(master, file := tmp_path / "b.tar")
    with pytest.raises(ConfigError, match=r"--keep-credentials: .*ca\.crt is missing"):
        restore(file, tmp_path / "new", keep_credentials=True)
    assert not (tmp_path / "new").exists()
