"""`wherry backup` and `wherry restore` on the directories of stopped masters."""

import hashlib
import importlib
import resource
import stat
import tarfile
from collections.abc import Callable
from pathlib import Path

import click
import msgspec
import pytest
import yaml
from click.testing import CliRunner

from support.store.files import write_member
from wherry.api.errors import ConfigError
from wherry.cli.main import wherry
from wherry.machine import lock
from wherry.machine.backup.archive_metadata import LAST_START, LastStart
from wherry.machine.backup.file_collection import is_input_file_key
from wherry.machine.backup.restore_plan import first_revision
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.masters.address_files import read_masters, write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.settings.flag_merging import Values
from wherry.store.mvcc.log_commands import NOBODY, NOSPACE, Alarm, Txn, encode_command
from wherry.store.mvcc.operation import PutOp
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.entry import COMMAND
from wherry.store.raft.wal import Wal
from wherry.store.tools.inspection import inspect, replay_to_state
from wherry.store.tools.read_only_directory import lock_directory

HOST = ClusterHost("m", "127.0.0.1")


def run(*words: object) -> str:
    """Save a plain archive, or restore with the owner's consent."""
    flag = {"backup": "--plain", "restore": "--yes"}[str(words[0])]
    done = CliRunner().invoke(wherry, [*map(str, words), flag], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def tree(directory: Path) -> dict[str, bytes]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


def state(directory: Path) -> MvccState:
    return replay_to_state(inspect(directory / "store"))[1]


def started(directory: Path, flags: Values) -> None:
    start = LastStart(flags, str(directory), str(directory.parent))
    (directory / LAST_START).write_bytes(msgspec.json.encode(start))


def append(directory: Path, commands: list[bytes]) -> None:
    disk = DirectoryDisk(directory / "store")
    log = Wal(disk, cluster="c", member="m", segment_bytes=1 << 20)
    for command in commands:
        log.append(COMMAND + command, log.entries[-1][1] + 1, 2)
        log.sync()
    log.close()
    disk.close()


@pytest.fixture
def master(tmp_path: Path) -> Path:
    directory = tmp_path / "old"
    initialise_cluster(ClusterInitOptions(directory, (HOST,), (HOST,)), now_s=1_800_000_000)
    write_masters(
        directory, ClusterFile((HOST, ClusterHost("m2", "127.0.0.2")), {"ports-from": 7000})
    )
    write_member(directory / "store", count=9, snapshot_at=5)
    write(directory / "manifests/app.yaml", "kind: ConfigMap")
    write(directory / "agent/pod-manifests/pod.yaml", "kind: Pod")
    write(directory / "agent/storage/pvc-1/table", "a user's data")
    started(directory, {"name": "m", "address": "127.0.0.1", "master": ["m=127.0.0.1"]})
    return directory


@pytest.fixture
def file(master: Path, tmp_path: Path) -> Path:
    run("backup", tmp_path / "b.tar", "--data-dir", master)
    return tmp_path / "b.tar"


def test_multi_master_backup_restores_as_a_single_master_with_a_new_name(master, tmp_path):
    file = write(tmp_path / "b.tar", "an older one, readable by all")
    new = tmp_path / "new"
    said = run("backup", file, "--data-dir", master)
    assert "all keys" in said
    assert "no volumes" in said
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert b"a user's data" not in file.read_bytes()
    said = run("restore", file, "--data-dir", new, "--name", "n", "--address", "127.0.0.3")
    assert "To bring back m2, run there: sudo wherry join --again" in said
    before = tree(master)
    after = tree(new)
    same = [name for name in before if name.startswith(("pki", "manifests", "agent/pod"))]
    for name in (*same, "tokens.csv", "admin.kubeconfig"):
        assert after[name] == before[name]
        assert name.endswith(".crt") or stat.S_IMODE((new / name).stat().st_mode) == 0o600
    assert read_masters(new) == ClusterFile((ClusterHost("n", "127.0.0.3"),), {"ports-from": 7000})
    assert yaml.safe_load(after["machine.yaml"]) == {"name": "n", "address": "127.0.0.3"}
    restored = state(new)
    assert restored.all_keys() == [b"/k/%d" % number for number in range(2, 10)]
    assert restored.compact_revision == restored.revision > state(master).revision + 10**9


def test_restore_never_reuses_a_revision():
    year_s = 365 * 86_400
    now_s = 1_800_000_000
    assert first_revision(7, now_s + year_s) > 7 + 10_000 * year_s, "an old backup"
    assert first_revision(7, now_s + 60) > first_revision(7, now_s) + 10_000 * 60, "restored twice"
    recent = first_revision(7, now_s - 60)
    assert first_revision(recent, now_s) == first_revision(7, now_s), "never ahead of the clock"
    assert first_revision(10**16, 0) > 10**16, "the clock is behind"
    assert first_revision(7, now_s + 100 * year_s) < 2**53, "exact as a float"


def test_nospace_alarm_is_not_restored(master, tmp_path):
    append(master, [encode_command(Alarm(NOBODY, 1, NOSPACE, True))])
    assert state(master).alarms
    run("backup", tmp_path / "b.tar", "--data-dir", master)
    run("restore", tmp_path / "b.tar", "--data-dir", tmp_path / "new")
    assert not state(tmp_path / "new").alarms


@pytest.mark.parametrize("same_machine", [False, True])
def test_files_referenced_by_flags_are_backed_up_and_restored(master, tmp_path, same_machine):
    etc = tmp_path / "etc"
    new = tmp_path / "new"
    file = tmp_path / "b.tar"
    keys = write(etc / "keys.yaml", "kind: EncryptionConfiguration")
    write(etc / "api.yaml", f"encryption-provider-config: {keys}\n")
    write(etc / "admission.yaml", "plugins: [{name: PodSecurity, path: levels.yaml}]")
    write(etc / "levels.yaml", "enforce: baseline")
    write(master / "policy.yaml", "kind: Policy")
    arguments = [
        "config=etc/api.yaml",
        f"--admission-control-config-file={etc}/admission.yaml",
        f"audit-policy-file={master}/policy.yaml",
        f"audit-log-path={write(master / 'audit.log', 'long')}",
    ]
    started(master, {"kube-apiserver-arg": arguments, "kubelet-arg": ["pod-manifest-path=none"]})
    run("backup", file, "--data-dir", master)
    if not same_machine:
        etc.rename(tmp_path / "gone")
    run("restore", file, "--data-dir", new)
    now = etc if same_machine else Path(f"{new}/files{etc}")
    assert yaml.safe_load((new / "machine.yaml").read_text())["kube-apiserver-arg"] == [
        f"config={now}/api.yaml",
        f"admission-control-config-file={now}/admission.yaml",
        f"audit-policy-file={new}/policy.yaml",
        f"audit-log-path={new}/audit.log",
    ]
    assert (now / "api.yaml").read_text() == f"encryption-provider-config: {now}/keys.yaml\n"
    assert sorted(tree(now)) == ["admission.yaml", "api.yaml", "keys.yaml", "levels.yaml"]
    assert ((new / "policy.yaml").exists(), (new / "audit.log").exists()) == (True, False)
    assert etc.exists() == same_machine, "nothing is written outside the data directory"


def test_every_flag_with_a_path_is_saved_or_known_not_to_be():
    not_saved = {
        option.opts[0]
        for process in ("apiserver", "controllers", "agent", "proxy")
        for option in importlib.import_module(f"wherry.{process}.command").command.params
        if isinstance(option.type, click.Path) and not is_input_file_key(option.opts[0])
    }
    others = {"--audit-log-path", "--registry-config-path", "--resolv-conf"}
    others |= {"--manifests-masters", "--leader-elect-masters"}  # `wherry up` writes that file
    assert {flag for flag in not_saved if not flag.endswith("-dir")} == others


def test_backup_works_on_an_older_data_dir_without_recorded_flags(master, tmp_path):
    (master / LAST_START).unlink()
    write(master / "machine.yaml", "role: [master]\ningress: true\nkubelet-arg: max-pods=9\n")
    append(master, [encode_command(Txn(NOBODY, (), (PutOp(b"/s", b"k8s:enc:aesgcm:v1:k:x"),)))])
    file = tmp_path / "b.tar"
    keys = write(tmp_path / "keys", "kind: EncryptionConfiguration")
    assert "no key for them" in run("backup", file, "--data-dir", master)
    assert "no key for them" not in run("backup", file, "--data-dir", master, "--include", keys)
    keys.unlink()
    said = run("restore", file, "--data-dir", tmp_path / "new")
    assert "lacks the flags" in said
    assert f"{keys} is restored as {tmp_path}/new/files{keys}" in said
    assert yaml.safe_load((tmp_path / "new/machine.yaml").read_text()) == {
        "ports-from": "7000",
        "role": ["master"],
        "ingress": "true",
        "kubelet-arg": ["max-pods=9"],
        "name": "m",
        "address": "127.0.0.1",
    }


def lose_log(master: Path) -> None:
    next((master / "store").glob("*.wal")).write_bytes(b"")


@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (lose_log, "cannot save the store"),
        (lambda master: write(master / "pki/ca.key", ""), "do not belong together"),
        (lambda master: write(master / "pki/sa.key", ""), "missing or empty"),
        (lambda master: write(master / "restore.unfinished", ""), "did not finish"),
        (lambda master: (master / "store").rename(master / "away"), "run this on a master"),
        (
            lambda master: started(master, {"kube-apiserver-arg": ["audit-policy-file=gone"]}),
            "gone, which --kube-apiserver-arg audit-policy-file names",
        ),
    ],
)
def test_a_damaged_master_does_not_replace_a_good_backup(master, file, harm, said):
    good = file.read_bytes()
    harm(master)
    with pytest.raises(ConfigError, match=said):
        run("backup", file, "--data-dir", master)
    assert file.read_bytes() == good


@pytest.mark.parametrize("name", ["tokens.csv", "store/x.snap", "pki/ca.key", "manifests/b.tar"])
def test_backup_refuses_to_overwrite_a_file_it_saves(master, name):
    before = tree(master)
    with pytest.raises(ConfigError, match="choose another"):
        run("backup", master / name, "--data-dir", master)
    assert tree(master) == before


def with_files_up_to(size_bytes: int, *words: object) -> None:
    """Run a command whose writes fail as on a full disk; Python ignores SIGXFSZ."""
    run(words[0], "--help")  # imports it: the limit would cut a .pyc file short
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, limits[1]))
    try:
        run(*words)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def test_full_disk_keeps_the_older_backup_and_leaves_no_partial_file(master, file, tmp_path):
    good = file.read_bytes()
    write(tmp_path / ".b.tar.killed.wherry-part", "of a process that was killed")
    for size in (100, len(good) - 3000, len(good) - 1):
        with pytest.raises(ConfigError, match="no older one changed"):
            with_files_up_to(size, "backup", file, "--data-dir", master)
    assert file.read_bytes() == good
    assert sorted(path.name for path in tmp_path.iterdir()) == ["b.tar", "old"]


def test_a_restore_that_fails_leaves_no_new_cluster_and_harms_no_old_one(master, file, tmp_path):
    new = tmp_path / "new"
    before = tree(master)
    for directory in (new, master):
        with pytest.raises(ConfigError, match="run the command again"):
            with_files_up_to(1000, "restore", file, "--data-dir", directory)
    assert tree(master).keys() - before.keys() == {lock.FILE_NAME}
    assert before.items() <= tree(master).items()
    assert (new / "restore.unfinished").exists()
    run("restore", file, "--data-dir", new)
    assert not (new / "restore.unfinished").exists()


def test_a_restore_over_a_damaged_log_keeps_everything(master, file):
    lose_log(master)
    write(master / "manifests/later.yaml", "kind: Secret")
    write(master / "tokens.csv", "later,ann,ann")
    before = tree(master)
    assert "is kept in" in run("restore", file, "--data-dir", master)
    run("restore", file, "--data-dir", master)
    after = tree(master)
    for name, data in before.items():
        places = (name, f"before-restore-1/{name}", name.replace("/", ".replaced-1/"))
        assert data in [after.get(place) for place in places], name
    assert after["agent/storage/pvc-1/table"] == b"a user's data"
    assert "manifests/later.yaml" not in after
    assert state(master).live_key_count == 8


def test_a_directory_in_use_is_refused(master, file):
    for holding in (
        lambda: lock.lock_data_directory(master, "wherry up"),
        lambda: lock_directory(master / "store"),
    ):
        with holding():
            before = tree(master)
            with pytest.raises(ConfigError, match="is in use by"):
                run("restore", file, "--data-dir", master)
            assert {**tree(master), lock.FILE_NAME: b""} == {**before, lock.FILE_NAME: b""}


def with_member(name: str, kind: bytes = tarfile.REGTYPE) -> Callable[[bytes], bytes]:
    """Add a member, and make the checksum fit."""

    def change(data: bytes) -> bytes:
        info = tarfile.TarInfo(name)
        info.type = kind
        info.linkname = "" if kind == tarfile.REGTYPE else "../outside"
        body = data[:-2048] + info.tobuf()
        trailer = data[-2048:]
        return body + trailer[:512] + hashlib.sha256(body).hexdigest().encode() + trailer[576:]

    return change


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda data: b"", "was not written by"),
        (lambda data: data[:600], "truncated"),
        (lambda data: data[: len(data) // 2], "truncated"),
        (lambda data: data[:-1], "truncated"),
        (lambda data: data.replace(b"BEGIN", b"BEGAN", 1), "damaged"),
        (lambda data: data.replace(b"/k/7", b"/k/6", 1), "damaged"),
        (with_member("data/../outside"), "not a path below"),
        (with_member("data//outside"), "not a path below"),
        (with_member("data/pki/link", tarfile.SYMTYPE), "not a regular file"),
        (with_member("data/pki/link", tarfile.LNKTYPE), "not a regular file"),
        (with_member("data/agent/storage/pvc-1/table"), "never saves"),
        (with_member("data/store/1.wal"), "never saves"),
    ],
)
def test_a_bad_archive_changes_nothing(master, file, tmp_path, change, said):
    file.write_bytes(change(file.read_bytes()))
    before = tree(tmp_path)
    for directory in (master, tmp_path / "new"):
        with pytest.raises(ConfigError, match=said):
            run("restore", file, "--data-dir", directory)
    assert tree(tmp_path) == before
    assert not (tmp_path / "new").exists()


def test_the_archive_of_another_cluster_is_kept_under_another_name(master, file, tmp_path):
    new = tmp_path / "new"
    initialise_cluster(ClusterInitOptions(new, (HOST,), (HOST,)), now_s=1_800_000_000)
    write_member(new / "store", count=2, snapshot_at=1)
    lost = file.read_bytes()
    assert "was a backup of another cluster" in run("backup", file, "--data-dir", new)
    (kept,) = tmp_path.glob("b.*.tar")
    assert kept.read_bytes() == lost != file.read_bytes()

    # A cluster replaces its own archive, also after the rotation of one key.
    (new / "pki/sa.key").write_bytes((master / "pki/sa.key").read_bytes())
    assert "another cluster" not in run("backup", file, "--data-dir", new)
    assert set(tmp_path.glob("*.tar")) == {file, kept}
