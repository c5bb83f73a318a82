"""Cgroups of a lab go away by themselves while they are read: containerd removes them, too."""

import threading
from pathlib import Path

from lablib import cgroups


def test_cgroups_removed_while_being_read_are_skipped(tmp_path: Path):
    folders = [tmp_path / "top" / str(n // 20) / str(n) for n in range(500)]
    for folder in folders:
        folder.mkdir(parents=True)
        (folder / "cgroup.procs").write_text("7\n")

    def remove() -> None:
        for folder in folders:
            (folder / "cgroup.procs").unlink()
            folder.rmdir()

    thread = threading.Thread(target=remove)
    thread.start()
    while thread.is_alive():
        assert set(cgroups.members(tmp_path / "top")) <= {7}
    thread.join()
    assert cgroups.members(tmp_path / "top") == []
