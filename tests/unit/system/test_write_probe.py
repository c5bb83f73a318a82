"""The probe of a directory writes seldom, and still finds a problem at once."""

from pathlib import Path

import pytest

from wherry.system.write_probe import WriteProbe


def write_calls() -> int:
    """Linux counts a thread's write calls."""
    return int(Path("/proc/thread-self/io").read_text().split("syscw:")[1].split()[0])


def test_a_healthy_directory_is_written_once_in_a_period(tmp_path: Path) -> None:
    probe = WriteProbe(tmp_path, period=6)
    before = write_calls()
    for _ in range(13):
        probe.check()
    assert write_calls() - before == 3
    assert not list(tmp_path.iterdir())


def test_a_problem_shows_at_the_next_call_and_until_it_ends(tmp_path: Path) -> None:
    probe = WriteProbe(tmp_path, period=6)
    probe.check()
    tmp_path.rmdir()
    for _ in range(2):
        with pytest.raises(FileNotFoundError):
            probe.check()
    tmp_path.mkdir()
    probe.check()
