"""After any changes of a volume, one pass makes its local copy equal to it."""

import contextlib
import math
import mmap
import os
import shutil
from pathlib import Path
from random import Random

import pytest

from support.file_trees import below, described, varied
from support.search import sized
from wherry.agent.moment.local_copy import LocalCopy, Pass
from wherry.agent.moment.survey import mapped_inodes, survey


def update(copy: LocalCopy) -> str:
    """Run a pass that takes every ctime for old, so that only signatures and mappings count."""
    this_pass = Pass(began_ns=math.inf, mapped=mapped_inodes([os.getpid()]), tick=lambda: None)
    copy.update(this_pass)
    return this_pass.changed


def new_copy(volume: Path, *left_out: str) -> LocalCopy:
    (path := volume.with_name("copy")).mkdir()
    return LocalCopy(volume, path, left_out)


def change(top: Path, rng: Random) -> None:
    paths = sorted(below(top))
    directories = [top, *(p for p in paths if p.is_dir() and not p.is_symlink())]
    files = [p for p in paths if p.is_file() and not p.is_symlink()]
    new = rng.choice(directories) / rng.choice("abc")
    old = rng.choice(paths or [new])

    def write() -> None:
        fd = os.open(rng.choice([*files, new]), os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW)
        piece = rng.choice([bytes(200_000), rng.randbytes(100), rng.randbytes(200_000)])
        os.pwrite(fd, piece, rng.choice([0, 150_000, 1_000_000]))
        os.close(fd)

    steps = [
        write,
        write,
        new.mkdir,
        old.unlink,
        lambda: old.rename(new),
        lambda: new.symlink_to("/nowhere"),
        lambda: shutil.rmtree(rng.choice(directories[1:] or [new])),
        lambda: new.hardlink_to(rng.choice(files or [new])),
        lambda: os.truncate(rng.choice(files or [new]), rng.choice([0, 5, 2_000_000])),
        lambda: rng.choice(directories).chmod(rng.choice([0o700, 0o2775])),
        lambda: os.setxattr(rng.choice(files + directories), "user.a", rng.randbytes(2)),
        lambda: os.removexattr(rng.choice(files + directories), "user.a"),
    ]
    with contextlib.suppress(OSError):  # the step does not fit the tree
        rng.choice(steps)()


@pytest.mark.parametrize("seed", range(sized(5, release=60)))
def test_copy_equals_the_volume_after_each_pass(tmp_path: Path, seed: int) -> None:
    rng = Random(seed)
    volume = varied(tmp_path / "volume")
    (volume / "pipe").unlink()  # a write would wait for its reader
    copy = new_copy(volume)
    for _ in range(12):
        # As the agent's passes: a kernel's clock may not have ticked between two changes.
        copy.update(Pass(began_ns=0, mapped=(), tick=lambda: None))
        assert described(copy.path) == described(volume)
        assert update(copy) == ""
        for _ in range(rng.randrange(1, 8)):
            change(volume, rng)


def test_copy_keeps_each_kind_of_entry_and_its_holes(tmp_path: Path) -> None:
    volume = varied(tmp_path / "volume")
    update(copy := new_copy(volume))
    assert described(copy.path) == described(volume)
    assert (copy.path / "sparse").stat().st_blocks <= (volume / "sparse").stat().st_blocks


def test_write_through_mmap_counts_as_a_change(tmp_path: Path) -> None:
    (volume := tmp_path / "volume").mkdir()
    (volume / "file").write_bytes(bytes(4096))
    copy = new_copy(volume)
    with (volume / "file").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[0] = 1
        mapped = mapped_inodes([os.getpid()])
        assert survey(volume, "", mapped, lambda: None).changed_ns == math.inf
        # In a pause the page stays dirty, so the kernel does not see the next write.
        copy.update(Pass(began_ns=math.inf, mapped=mapped, tick=lambda: None, is_paused=True))
        mapping[0] = 2
        assert (update(copy), (copy.path / "file").read_bytes()[0]) == ("file", 2)
        assert update(copy) == ""
        mapping[0] = 3
    assert (update(copy), (copy.path / "file").read_bytes()[0]) == ("file", 3)


def test_directory_in_place_stays_empty_and_a_link_does_not_pass_for_it(tmp_path: Path) -> None:
    volume = varied(tmp_path / "volume")
    update(copy := new_copy(volume, "a b/deep"))
    assert (below(copy.path / "a b/deep"), copy.has_directory("a b/deep")) == ([], True)
    (volume / "a b").rename(volume / "moved")
    (volume / "a b").symlink_to("moved")
    update(copy)
    assert not copy.has_directory("a b/deep")
