"""A backup and a restore lose no data, stop no pod for good and leave no lock, whatever dies when.

Both run at once, in two namespaces, so that each kill finds each at a random moment of its own.
"""

import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
from rich.console import Console

from lablib import state
from lablib.chaos.database import _kill_hosts
from lablib.chaos.experiment import restore as start_dead
from lablib.processes import Processes
from lablib.steps import Steps
from support.clusters.backups import FILL, Backups
from support.clusters.lab import Lab, call, running_lab
from support.waiting import until
from wherry.api.times import parse_time
from wherry.client.clock import SystemClock

pytestmark = pytest.mark.release
VICTIMS = ("command", "controller", "node", "controller", "node")
SUM = "cd /data && cat a .b big | md5sum"
Command = subprocess.Popen[bytes]


class Saving:
    """Backups of a claim that changes."""

    def __init__(self, volume: Backups) -> None:
        self.volume = volume
        self.arguments = ("backup", "data")
        self.sums: list[str] = []
        self.saved: list[str] = []

    def prepare(self) -> None:
        change = f"cd /data; head -c 15000000 /dev/urandom > big; echo {len(self.sums)} > a"
        self.sums.append(self.volume.shell(f"{change}; {SUM}"))

    def check(self, ended: str) -> None:
        assert self.volume.shell(SUM) == self.sums[-1]
        if ended == "Failed":  # as the night tries again; that also ends a dead pod's lock
            self.volume("backup", "data")
        if ended != "not begun":
            self.saved.append(self.sums[-1])


class Restoring:
    """Restores of one backup over newer files."""

    def __init__(self, volume: Backups) -> None:
        self.volume = volume
        self.files = volume.shell(f"head -c 15000000 /dev/urandom > /data/big; {SUM}")
        volume("backup", "data")
        snapshot = volume("backups").splitlines()[1].split()[0]
        self.arguments = ("restore", "data", "--snapshot", snapshot)
        self.replaced: list[Path] = []

    def prepare(self) -> None:
        self.replaced.append(self.volume.path())
        self.volume.shell(f"echo {len(self.replaced)} > /data/newer")

    def check(self, ended: str) -> None:
        assert (self.replaced[-1] / "newer").read_text() == f"{len(self.replaced)}\n"
        assert self.volume.shell(SUM) == self.files
        assert ("newer" in self.volume.shell("ls /data")) == (ended != "Succeeded")


Work = Saving | Restoring


@pytest.fixture(scope="module")
def works(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Saving, Restoring]]:
    flags = ("--masters", "1", "--nodes", "1", "--no-demo", "--enable", "backup")
    with running_lab(*flags) as (lab, _):
        system = Backups.set_up(lab, tmp_path_factory.mktemp("backups"))
        first = system.namespace()
        second = system.namespace()
        for volume, stop in ((first, "true"), (second, "false")):
            volume.deploy("node-1", claim={"backup.wherry.io/stop": stop})
            volume.shell(FILL)
        yield Saving(first), Restoring(second)


class Moments:
    """Random moments within the time that each command last took undisturbed."""

    def __init__(self, works: Sequence[Work]) -> None:
        self._whole_s = dict.fromkeys(works, 0.0)

    def reach(self, rng: Random) -> dict[Work, Command]:
        """Return the running commands at such a moment; if one ends before it, all run again."""
        while True:
            for work in self._whole_s:
                work.prepare()
                work.volume.kubectl("delete", "backuptasks", "--all", "--wait=false")
            moments = {work: rng.uniform(0, s) for work, s in self._whole_s.items()}
            at = time.perf_counter() + max(moments.values())
            begun = {}
            commands = {}
            for work in sorted(moments, key=lambda work: -moments[work]):
                time.sleep(max(0, at - moments[work] - time.perf_counter()))
                line = work.volume.command("volume", *work.arguments)
                begun[work] = SystemClock().now()
                commands[work] = subprocess.Popen(
                    line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
                )
            time.sleep(max(0, at - time.perf_counter()))
            if all(moments.values()) and all(each.poll() is None for each in commands.values()):
                print(
                    "\nat",
                    *(f"{moments[w]:.1f} of {s:.0f} s" for w, s in self._whole_s.items()),
                    end=" ",
                )
                return commands
            for work, command in commands.items():
                assert command.wait(300) == 0
                finished = max(
                    t["status"]["finished"]
                    for t in work.volume.kubectl.json("backuptasks")["items"]
                )
                self._whole_s[work] = parse_time(finished) - begun[work]


@pytest.fixture(scope="module")
def moments(works: Sequence[Work]) -> Moments:
    return Moments(works)


def kill(lab: Lab, victim: str, commands: Sequence[Command]) -> None:
    """Kill the victim, and start it again."""
    layout = state.running(lab.name)
    if victim == "command":
        for command in commands:
            command.kill()
    elif victim == "controller":
        Processes(layout).kill(layout.host("master-1"), "addon-backup")
        lab("start", "master-1", "addon-backup")
    else:
        _kill_hosts(layout, layout.host("node-1"))
        start_dead(layout, Processes(layout), Steps(Console(quiet=True)))


def outcome(work: Work, victim: str, command: Command) -> str:
    """Wait until all is at rest, check the files, and return how the task has ended."""
    kubectl = work.volume.kubectl
    code = command.wait(300)

    def phases() -> list[str]:
        tasks = kubectl.json("backuptasks")["items"]
        return [task.get("status", {}).get("phase") for task in tasks]

    until(lambda: set(phases()) <= {"Succeeded", "Failed"}, "the task's end")
    until(lambda: "volume.wherry.io/hold" not in kubectl("get", "pvc", "-oyaml"), "the release")
    until(lambda: kubectl.printed("exec", "deploy/app", "--", "echo", "up"), "the application")
    ended = "".join(phases()) or "not begun"
    assert (ended == "Succeeded") == (code == 0) or victim == "command"
    assert ended != "Failed" or victim == "node", "only a dead node fails a task"
    work.check(ended)
    return ended


@pytest.mark.parametrize("seed", [1])
def test_backup_and_restore_survive_five_kinds_of_process_kill(
    works: tuple[Saving, Restoring], moments: Moments, seed: int, tmp_path: Path
) -> None:
    rng = Random(seed)
    saving = works[0]
    volume = saving.volume
    for victim in VICTIMS:
        commands = moments.reach(rng)
        kill(volume.lab, victim, list(commands.values()))
        with ThreadPoolExecutor() as pool:
            ended = [pool.submit(outcome, work, victim, commands[work]) for work in works]
        print(f"the {victim} was killed:", *(each.result() for each in ended), flush=True)
        until(lambda: not volume.kubectl.json("pods", "-nkube-system")["items"], "the pods' end")
        until(lambda: not list(volume.directory.glob(f"share/volumes/locks/{'?' * 64}")), "no lock")
    found = []
    for row in (line.split() for line in volume("backups").splitlines()):
        if row[-1] == "complete":
            assert row[-2] == "stopped"
            assert volume.restic("restore", row[0], "--target", tmp_path).returncode == 0
            found.append(call(["sh", "-c", SUM.replace("/data", f"{tmp_path}/data")]).stdout)
    assert set(saving.saved) <= set(found) <= set(saving.sums)
    assert volume.restic("check", "--read-data").returncode == 0
