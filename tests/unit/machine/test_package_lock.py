"""The installer waits for the locks of apt and dpkg, and for nothing else."""

from itertools import count
from types import SimpleNamespace

import pytest

from wherry.api.errors import ConfigError
from wherry.machine.install import step_runner, system_commands
from wherry.machine.install.record import Record
from wherry.machine.install.steps import InstallPackages

LISTS = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)"
DPKG = "dpkg: error: dpkg frontend lock was locked by another process with pid 7"


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that installs with an apt whose every command fails so many times."""
    monkeypatch.setattr(system_commands, "LOCK_AGAIN_S", 0)
    monkeypatch.setattr(step_runner.paths, "RECORD", tmp_path / "installed.json")

    def install(error: str, failures: int) -> list[str]:
        calls: list[tuple[str, ...]] = []

        def run(*command: str, **_: object) -> None:
            calls.append(command)
            if calls.count(command) <= failures:
                raise ConfigError(f"it failed:\n  {error}")

        monkeypatch.setattr(step_runner, "run", run)
        monkeypatch.setattr(step_runner, "run_uninterruptible", run)
        said: list[str] = []
        clock = SimpleNamespace(monotonic=count(step=50).__next__)
        record = Record(data_dir=str(tmp_path), unfinished=("runc",))
        step_runner.StepRunner(record, said.append, clock).perform(
            [InstallPackages("apt", ("runc",))]
        )
        return said

    return install


@pytest.mark.parametrize("error", [LISTS, DPKG])
def test_each_command_is_repeated_while_a_lock_is_held(install, error):
    _, *said = install(error, failures=3)
    assert said == [f"wait up to 300 s for another package manager ({error})"] * 4


@pytest.mark.parametrize(("error", "failures"), [(LISTS, 99), ("E: Unable to locate package", 1)])
def test_a_lasting_lock_and_any_other_error_end_the_installation(install, error, failures):
    with pytest.raises(ConfigError, match=error[:20]):
        install(error, failures)
