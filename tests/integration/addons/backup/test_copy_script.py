"""The script of the pods that copy, with the real restic and without a container."""

import json
import os
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from support.programs import restic_program
from wherry.addons.backup import copy_pods

SCRIPT = Path(copy_pods.__file__).with_name("copy.sh")
OPTIONAL = ("ALLOW_EMPTY", "BELOW", "IF_MISSING", "ACCEPT")
pytestmark = pytest.mark.needs("jq")


class Pod:
    """A directory in the place of the container's root. Like the pod, it has no CAP_SYS_ADMIN."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.data = root / "data"
        self.repository = root / "repository"
        for name in ("data", "password", "dev"):
            (root / name).mkdir()
        self.environment = {
            "PATH": f"{restic_program().parent}:{os.environ['PATH']}",
            "RESTIC_REPOSITORY": str(self.repository),
        }
        self.snapshot = ""

    def stock(self, *arguments: str) -> bytes:
        environment = self.environment | {"RESTIC_PASSWORD": "right"}
        return subprocess.check_output(["restic", "--no-cache", *arguments], env=environment)

    def __call__(
        self,
        step: str,
        password: str = "right",  # noqa: S107
        **variables: str,
    ) -> copy_pods.PodOutcome:
        shutil.rmtree(self.root / "tmp", ignore_errors=True)
        (self.root / "tmp").mkdir()
        (self.root / "password/once").write_text(password)
        given = {"ROOT": str(self.root), "STEP": step, "SNAPSHOT": self.snapshot, "VOLUME": "pv"}
        environment = self.environment | dict.fromkeys(OPTIONAL, "") | given | variables
        confined = ["setpriv", "--bounding-set=-sys_admin"] if os.geteuid() == 0 else []
        done = subprocess.run([*confined, "sh", SCRIPT], env=environment, check=False)
        return copy_pods.parse_outcome(
            done.returncode, (self.root / "dev/termination-log").read_text()
        )

    def save(self) -> copy_pods.ScriptReport:
        """Save the directory, and leave it empty."""
        self.stock("init")
        outcome = self("save", HOST="h", TAGS="t")
        assert outcome.code == 0, outcome
        self.snapshot = json.loads(self.stock("snapshots", "--json"))[0]["id"]
        shutil.rmtree(self.data)
        self.data.mkdir()
        return outcome.report

    def photos(self) -> Path:
        """Save three photos, and return the pack that holds them."""
        for number in range(3):
            (self.data / f"photo {number}").write_bytes(Random(number).randbytes(200_000))
        report = self.save()
        assert (report.files, report.bytes) == (3, 600_000)
        pack = max(self.repository.glob("data/*/*"), key=lambda each: each.stat().st_size)
        pack.chmod(0o600)
        return pack

    def files(self) -> list[str]:
        return sorted(str(p.relative_to(self.data)) for p in self.data.rglob("*") if p.is_file())


@pytest.fixture
def pod(tmp_path: Path) -> Pod:
    return Pod(tmp_path)


def flip(pack: Path) -> None:
    content = bytearray(pack.read_bytes())
    content[1000] ^= 1
    pack.write_bytes(content)


@pytest.mark.parametrize(
    ("name", "size", "database"),
    [
        ("18/docker/PG_VERSION", 3, "PostgreSQL"),
        ("pg_wal/00000001000000000000000A", 1 << 24, "PostgreSQL"),
        ("ibdata1", 1, "MySQL or MariaDB"),
        ("db/WiredTiger.wt", 1, "MongoDB"),
        ('Thumbs "1"\n2 3 .db', 4096, ""),
    ],
)
def test_database_type_is_detected_from_file_names(
    pod: Pod, name: str, size: int, database: str
) -> None:
    (path := pod.data / name).parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    os.truncate(path, size)
    outcome = pod("look")
    assert (outcome.code, outcome.report.database) == (0, database)


def test_sqlite_is_detected_by_file_content(pod: Pod) -> None:
    assert pod("look").report.state == "empty"
    with closing(sqlite3.connect(pod.data / "my notes")) as database:
        database.execute("create table t (a)")
    os.utime(pod.data / "my notes", (1000, 1000))
    report = pod("look").report
    assert report.changed == int(pod.data.stat().st_mtime)
    assert (report.database, report.oldest, report.bytes) == ("SQLite", 1000, 8192)


@pytest.mark.root
def test_unwritable_xattr_is_reported_and_the_rest_is_restored(pod: Pod) -> None:
    with (pod.data / "disk").open("wb") as disk:
        disk.seek(50 << 20)
        disk.write(b"end")
    os.link(pod.data / "disk", pod.data / "same")
    os.setxattr(pod.data / "disk", "security.NTACL", b"acl")
    os.setxattr(pod.data / "disk", "user.note", b"kept")
    pod.save()
    outcome = pod("fill", NAME="new")
    assert (outcome.code, outcome.report.attributes) == (0, ("security.NTACL",))
    assert pod.files() == ["new/disk", "new/same"]
    assert os.getxattr(pod.data / "new/disk", "user.note") == b"kept"
    status = (pod.data / "new/disk").stat()
    assert (status.st_size, status.st_nlink) == ((50 << 20) + 3, 2)
    assert status.st_blocks * 512 < 10 << 20, "the hole is still one"


def test_restore_reports_a_damaged_file_and_waits_for_acceptance(pod: Pod) -> None:
    pack = pod.photos()
    flip(pack)
    outcome = pod("fill", NAME="new")
    (name,) = outcome.report.damaged
    assert (outcome.code, name[:6], (pod.data / "new").exists()) == (
        copy_pods.DAMAGED,
        "photo ",
        False,
    )
    pack.unlink()  # so the good ones cannot be fetched again
    outcome = pod("fill", NAME="new", ACCEPT="yes")
    assert (outcome.code, outcome.report.damaged) == (0, (name,))
    assert (pod.data / ".pv.damaged").read_text() == f"{name}\n"
    for number in range(3):
        if name != f"photo {number}":
            assert (pod.data / f"new/photo {number}").read_bytes() == Random(number).randbytes(
                200_000
            )


def test_verification_passes_a_good_backup_finds_each_fault_and_leaves_nothing(pod: Pod) -> None:
    pack = pod.photos()
    assert pod("verify") == copy_pods.PodOutcome(0, "", copy_pods.ScriptReport())
    assert "wrong password" in pod("verify", password="wrong").said
    flip(pack)
    assert pod("verify").report.damaged_files == 1
    pack.unlink()
    outcome = pod("verify")
    assert (outcome.code, outcome.report.damaged_files, pod.files()) == (copy_pods.DAMAGED, 3, [])


@pytest.mark.root
@pytest.mark.release
def test_on_a_full_disk_verify_only_reads_and_restore_leaves_nothing(pod: Pod) -> None:
    pack = pod.photos()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=680k", "small", pod.data], check=True)
    try:
        outcome = pod("verify")
        assert (outcome.code, outcome.report.state, pod.files()) == (0, "read", [])
        (pod.data / "other").write_bytes(bytes(300_000))
        outcome = pod("fill", NAME="new", ACCEPT="yes")
        assert (outcome.code, "no space left" in outcome.said, pod.files()) == (1, True, ["other"])
        flip(pack)
        assert pod("verify").code == 1
    finally:
        subprocess.run(["umount", pod.data], check=True)


@pytest.mark.release
def test_the_first_backup_after_a_repair_succeeds_and_mends_the_older_one(pod: Pod) -> None:
    (pod.data / "photo").write_bytes(Random(1).randbytes(200_000))
    pod.stock("init")
    assert pod("save", HOST="h", TAGS="t").code == 0
    pod.snapshot = json.loads(pod.stock("snapshots", "--json"))[0]["id"]
    max(pod.repository.glob("data/*/*"), key=lambda each: each.stat().st_size).unlink()
    pod.stock("repair", "index")
    outcome = pod("save", HOST="h", TAGS="t")
    assert (outcome.code, outcome.said, pod("verify").code) == (0, "", 0)
