"""What `wherry up` says and does about the disk, the clock, its name and its lock."""

import asyncio
import errno
import os
import socket
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from support.virtual_loop import VirtualClock, run
from wherry.api.errors import ConfigError
from wherry.cli import join
from wherry.machine.certificates.validity_watch import keep_certificates_issued, why_not_valid
from wherry.machine.datastore.flags import ENDPOINT, Datastore
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.lock import LockHolder, current_holder, lock_data_directory
from wherry.machine.machine_file import JoinedMachine, format_machine
from wherry.machine.machine_name import resolve_machine_name
from wherry.machine.masters.address_files import write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.preflight import check_master_files, why_no_address
from wherry.machine.problems import diff_problems
from wherry.machine.process_plan import PORTS, MachineConfig, plan_processes
from wherry.machine.settings.flags import build_settings, parse_up_arguments
from wherry.machine.settings.machine_config import machine_of
from wherry.machine.unwritable_disk import RetriedWrite, retry_until_writable
from wherry.machine.up.supervise import to_supervisor_child
from wherry.pki.request import validity

NOW_S = 1_790_000_000.0
DAY_S = 86_400.0
M1 = ClusterHost("m1", "10.0.0.1")
M2 = ClusterHost("m2", "10.0.0.2")


def master(directory: Path) -> MachineConfig:
    return MachineConfig(M1, directory, dict(PORTS), frozenset({"master"}), masters=(M1,))


@pytest.mark.parametrize(
    ("before", "now", "begun", "ended"),
    [
        ({}, {"a": "full"}, ["full"], []),
        ({"a": "full"}, {"a": "full"}, [], []),
        ({"a": "at 81 %"}, {"a": "at 82 %"}, [], []),
        ({"a": "at 81 %"}, {"a": "full"}, ["full"], []),
        ({}, {"a": "full", "b": "full"}, ["full"], []),
        ({"a": "full", "b": "full"}, {"b": "full"}, [], []),
        ({"a": "full", "b": "full"}, {}, [], ["full"]),
    ],
)
def test_problem_and_its_resolution_are_each_printed_once(
    before: dict[str, str], now: dict[str, str], begun: list[str], ended: list[str]
) -> None:
    assert diff_problems(before, now) == (begun, ended)


@pytest.mark.parametrize(("days", "words"), [(400, "ended at"), (-1 / 12, "begin at")])
def test_master_reissues_certificates_within_a_minute_of_a_clock_jump(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, days: float, words: str
) -> None:
    async def main() -> None:
        clock = VirtualClock()
        cluster = ClusterInitOptions(tmp_path, (M1,), ())
        initialise_cluster(cluster, now_s=clock.now())
        keeping = asyncio.ensure_future(keep_certificates_issued(cluster, clock))
        await asyncio.sleep(100)
        clock.skew_s = days * DAY_S
        await asyncio.sleep(60)
        for path in tmp_path.glob("pki/*.crt"):
            begin_s, end_s = validity(path.read_bytes())
            assert begin_s < clock.now() < end_s
        await asyncio.sleep(600)
        keeping.cancel()

    run(main())
    (said,) = [r.getMessage() for r in caplog.records if r.levelname == "WARNING"]
    assert said.startswith("the clock shows")
    assert words in said


@pytest.mark.parametrize(
    ("role", "issues", "days", "words"),
    [
        ("master", True, 400, None),
        (
            "master",
            True,
            -1100,
            ("2023-09-17T14:13:20Z, the certificates begin at 2024-", "remove"),
        ),
        ("master", False, 1, None),
        ("master", False, -1, ("begin at", "wherry init --renew")),
        ("node", False, -1, ("begin at", "'wherry join' again")),
        ("node", False, 400, ("ended at", "'wherry join' again")),
    ],
)
def test_clock_error_that_reissuing_cannot_fix_is_reported(
    tmp_path: Path, role: str, issues: bool, days: int, words: tuple[str, ...] | None
) -> None:
    initialise_cluster(ClusterInitOptions(tmp_path, (M1,), (M1, M2)), now_s=NOW_S - 500 * DAY_S)
    # That of m2 has expired, unused.
    initialise_cluster(ClusterInitOptions(tmp_path, (M1,), (M1,)), now_s=NOW_S)
    (tmp_path / "pki/ca.crt").unlink()
    initialise_cluster(ClusterInitOptions(tmp_path, (M1,), (M1,)), now_s=NOW_S)
    machine = replace(master(tmp_path), roles=frozenset({role}), runtime="cri")
    why = why_not_valid(machine, NOW_S + days * DAY_S, issues=issues)
    assert why is None if words is None else all(word in str(why) for word in words), why


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EROFS])
def test_start_waits_until_the_disk_is_writable(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, number: int
) -> None:
    refusals = [OSError(number, os.strerror(number))] * 5

    def write() -> str:
        if refusals:
            raise refusals.pop()
        return "written"

    assert run(retry_until_writable(tmp_path, write)) == "written"
    problem, end = caplog.messages
    assert problem.startswith(f"cannot write {tmp_path}: {os.strerror(number)}; ")
    assert end == f"resolved: cannot write {tmp_path}: {os.strerror(number)}"


def test_other_file_errors_abort_the_start_with_a_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"cannot use {tmp_path}: Is a directory"):
        run(retry_until_writable(tmp_path, tmp_path.read_bytes))


def test_a_list_that_could_not_be_written_is_written_later(tmp_path: Path) -> None:
    lists = RetriedWrite()
    path = tmp_path / "later/list"
    lists.try_write(path.touch)
    path.parent.mkdir()
    lists.retry()
    assert path.exists()


@pytest.mark.parametrize(
    ("masters", "address", "name"),
    [((), "10.0.0.9", "new"), ((M1,), "10.0.0.9", "m1"), ((M1, M2), M2.address, "m2")],
)
def test_a_master_keeps_its_name_under_another_host_name(
    tmp_path: Path, masters: tuple[ClusterHost, ...], address: str, name: str
) -> None:
    write_masters(tmp_path, ClusterFile(masters))
    assert resolve_machine_name(tmp_path, "", "new", address, master=True) == name


def test_a_node_keeps_its_name(tmp_path: Path) -> None:
    initialise_cluster(ClusterInitOptions(tmp_path, (M1,), (M2,)), now_s=NOW_S)
    assert resolve_machine_name(tmp_path, "", "new", M2.address, master=False) == "m2"
    with pytest.raises(ConfigError, match=r"machine m2, not to new: start .* with --name=m2"):
        resolve_machine_name(tmp_path, "new", "new", M2.address, master=False)


def test_an_address_that_is_gone_is_named(tmp_path: Path) -> None:
    assert "192.0.2.1 is gone" in str(
        why_no_address(replace(master(tmp_path), host=ClusterHost("m", "192.0.2.1")))
    )
    assert why_no_address(replace(master(tmp_path), host=ClusterHost("m", "127.0.0.1"))) is None


def test_joined_master_with_lost_data_does_not_bootstrap_a_new_cluster(tmp_path: Path) -> None:
    (tmp_path / "machine.yaml").write_bytes(format_machine(JoinedMachine(M1, (), ("master",))))
    with pytest.raises(ConfigError, match=r"cluster\.yaml and the store are missing or empty"):
        check_master_files(master(tmp_path))
    write_masters(tmp_path, ClusterFile((M1, M2)))
    with pytest.raises(ConfigError, match=r"ca\.crt is missing: copy it from another master"):
        check_master_files(master(tmp_path))


ETCD = Datastore.from_flags({ENDPOINT: "https://10.0.0.9:2379"})


@pytest.mark.parametrize(
    ("files", "masters", "change", "refused"),
    [
        pytest.param("", (), {}, False, id="new"),
        pytest.param("logs/store.log store/lock", (M1,), {}, False, id="interrupted"),
        pytest.param("store.sock.cluster store/1.wal", (M1,), {}, False, id="whole"),
        pytest.param("store.sock.cluster", (M1,), {}, True, id="lost"),
        pytest.param("store.sock.cluster store/lock", (M1,), {}, True, id="emptied"),
        pytest.param("store.sock.cluster", (), {}, True, id="lost with cluster.yaml"),
        pytest.param("snapshots/m1.snap", (M1,), {}, True, id="early release"),
        pytest.param("store.sock.cluster start-empty", (M1,), {}, False, id="allowed"),
        pytest.param("store.sock.cluster", (M1, M2), {}, False, id="one of two"),
        pytest.param("store.sock.cluster", (), {"masters": (M1, M2)}, False, id="two by flags"),
        pytest.param("store.sock.cluster", (M1,), {"datastore": ETCD}, False, id="etcd"),
        pytest.param("store.sock.cluster", (M1,), {"ephemeral": True}, False, id="ephemeral"),
    ],
)
def test_lone_master_that_had_a_store_does_not_start_without_one(
    tmp_path: Path, files: str, masters: tuple[ClusterHost, ...], change: dict, *, refused: bool
) -> None:
    for name in ("pki/ca.crt", "pki/sa.key", *files.split()):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    if masters:
        write_masters(tmp_path, ClusterFile(masters))
    with pytest.raises(ConfigError, match="store is missing") if refused else nullcontext():
        check_master_files(replace(master(tmp_path), **change))


def test_store_in_another_directory_is_not_taken_for_lost(tmp_path: Path) -> None:
    given = parse_up_arguments([f"--store-arg=data-dir={tmp_path}"])
    machine = machine_of(build_settings(given), tmp_path, "127.0.0.1")
    (tmp_path / "store.sock.cluster").touch()
    with pytest.raises(ConfigError, match=f"{tmp_path} is missing or empty"):
        check_master_files(machine)
    (tmp_path / "1.wal").touch()
    check_master_files(machine)


def test_first_start_continues_if_it_ended_before_the_store_made_its_log(tmp_path: Path) -> None:
    machine = master(tmp_path)
    with lock_data_directory(tmp_path, "wherry up") as lock:
        store = to_supervisor_child(machine, plan_processes(machine)[0], lock)
    assert store.before_start is not None
    store.before_start()
    (tmp_path / "store.sock.cluster").write_text("ab")
    check_master_files(machine)
    store.before_start()


def test_the_quota_is_passed_only_if_given(tmp_path: Path) -> None:
    def passed(*given: str) -> list[str]:
        store = plan_processes(
            machine_of(build_settings(parse_up_arguments(given)), tmp_path, "127.0.0.1")
        )[0]
        return [word for word in store.arguments if word.startswith("--quota")]

    assert (passed(), passed("--quota-backend-bytes=-1")) == ([], ["--quota-backend-bytes=-1"])


def test_child_processes_keep_the_data_dir_lock_after_the_parent_exits(tmp_path: Path) -> None:
    with lock_data_directory(tmp_path, "wherry up") as lock:
        assert current_holder(tmp_path) == LockHolder("wherry up", os.getpid())
        child = subprocess.Popen(
            [sys.executable, "-c", "input()"], stdin=subprocess.PIPE, pass_fds=[lock.descriptor]
        )
    with child:
        assert current_holder(tmp_path) == LockHolder()
        with (
            pytest.raises(ConfigError, match="in use by another Wherry process"),
            lock_data_directory(tmp_path, "wherry up", wait_s=0),
        ):
            pass
        child.communicate(b"\n")
    assert current_holder(tmp_path) is None


def test_listening_store_socket_marks_the_data_dir_as_in_use(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as store:
        store.bind(str(tmp_path / "store.sock"))
        assert current_holder(tmp_path) is None
        store.listen()
        with (
            pytest.raises(ConfigError, match="is in use"),
            lock_data_directory(tmp_path, "wherry up"),
        ):
            pass
    assert [path.name for path in tmp_path.iterdir()] == ["store.sock"]


def test_join_as_node_is_rejected_on_a_master_data_dir(tmp_path: Path) -> None:
    token = f"abcdef.{'0' * 16}.{'0' * 64}"
    words = [token, "--server", "https://127.0.0.1:1", "--dir", str(tmp_path), "--name", "m1"]
    with lock_data_directory(tmp_path, "wherry up") as lock:
        lock.write_holder(LockHolder("wherry up", 7, "m1", roles=("master",)))
        assert "in use by 'wherry up' (pid 7)" in str(
            CliRunner().invoke(join.command, words).exception
        )
    (tmp_path / "store").mkdir()
    (tmp_path / "store/1.wal").touch()
    assert "holds a master's store" in str(CliRunner().invoke(join.command, words).exception)
