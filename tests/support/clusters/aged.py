"""The life of a cluster that holds much: filled, restarted, backed up, restored, given a master.

CI lives it at scale 1 (`aged_client.py`); `scripts/soak aged` at ten times that, with an upgrade.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.clusters.master_hosts import Machines
from support.waiting import until
from wherry.api.times import format_time
from wherry.client.clock import SystemClock

PODS_A_NODE = 100
CLIENT = Path(__file__).with_name("aged_client.py")


@dataclass(frozen=True)
class Cost:
    """Of one step: its duration, the CPU time of all processes, and one machine's peak memory."""

    seconds: float
    cpu_s: float
    memory_mb: float


class Life:
    """Machine m1 is filled and saved, m2 is restored from the archive, and m3 joins m2.

    Each step of the scale has 30 MB of pods, divided among `pods` of them.
    """

    def __init__(self, three: Machines, scale: int, pods: int = 2_000) -> None:
        self._machines = three
        three.patience_s *= scale
        self._scale = scale
        self._pods = pods * scale
        self._nodes = pods * scale // PODS_A_NODE
        self._archive = three.data("backup.tar")
        self.costs: dict[str, Cost] = {}

    def live(self, filled_by: Path | str = sys.executable) -> None:
        """Go through all steps; `filled_by` is the Python of the release that begins."""
        machines = self._machines
        with self._step("fill", "m1"):
            self._up("m1", python=filled_by)
            self._client("fill", "m1")
            self._client("running", "m1")
        if filled_by != sys.executable:
            machines.stop("m1")
            machines.data("m1").joinpath("logs").rename(machines.data("old-logs"))
            with self._step("upgrade", "m1"):
                self._up("m1")
            with self._step("lists after the upgrade", "m1"):
                self._client("check", "m1")
        machines.kill("m1")
        with self._step("restart", "m1"):
            self._up("m1")
        with self._step("lists", "m1"):
            self._client("check", "m1")
        with self._step("backup", "m1"):
            self._command("m1", "backup", "--plain")
        machines.stop("m1")
        with self._step("restore", "m2"):
            self._command("m2", "restore", "--yes", "--address", machines.address("m2"))
            self._up("m2")
        with self._step("new master", "m3"):
            machines.become_master("m3", "m2")
            self._client("recorded", "m3")  # its history begins with a copy of every object
        with self._step("lists of the new master", "m3"):
            self._client("check", "m3")
        self._leaders_work("m3")

    def complaints(self) -> list[str]:
        """Return the lines of the logs that tell of a lost Lease, a crash or a refused transfer."""
        signs = ("stopped leading", "Traceback", "too large")
        return [
            f"{name}/{log.name}: {line}"
            for name in ("m1", "m2", "m3")
            for log in sorted(self._machines.data(name).glob("logs/*"))
            for line in log.read_text(errors="replace").splitlines()
            if any(sign in line for sign in signs)
        ]

    def _up(self, name: str, python: Path | str = sys.executable) -> None:
        flags = ("--name", "m1", "--address", self._machines.address(name))
        began = format_time(SystemClock().now())
        self._machines.up(name, *flags, "--nodes", str(self._nodes), python=python)
        if self.costs:  # hollow nodes start their pods anew, and new leaders fill their caches
            self._client("restarted", name, began)
            self._leaders_work(name)

    def _command(self, name: str, verb: str, *flags: str) -> None:
        directory = str(self._machines.data(name))
        self._machines.done(name, verb, str(self._archive), "--data-dir", directory, *flags)

    def _client(self, verb: str, name: str, *more: str) -> None:
        """Run the client with the first master's credentials: they outlive the restore."""
        machines = self._machines
        words = (
            CLIENT,
            verb,
            machines.address(name),
            machines.data("m1") / "pki",
            self._scale,
            self._pods,
        )
        argv = [*machines.argv(name)[:-2], *map(str, words), *more]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{verb} on {name}: {done.stderr[-4000:]}"

    def _leaders_work(self, name: str) -> None:
        """Wait until controller manager, scheduler and agent have read all and start a new pod."""
        kubectl = self._machines.kubectl
        app = f"app{len(self.costs)}"
        assert kubectl(name, "create", "deployment", app, "--image=app:1")
        rolled_out = ("rollout", "status", f"deployment/{app}", "--timeout=60s")
        until(lambda: kubectl(name, *rolled_out), f"a new pod, through {name}", timeout_s=600)

    @contextmanager
    def _step(self, step: str, name: str) -> Iterator[None]:
        began = time.perf_counter()
        before_s = self._cpu_s()
        yield
        peaks = sum(map(_peak_kib, self._machines.processes(name)))
        self.costs[step] = cost = Cost(
            time.perf_counter() - began, self._cpu_s() - before_s, peaks * 1024 / 1e6
        )
        print(
            (
                f"scale {self._scale}: {step}: {cost.seconds:.1f} s, {cost.cpu_s:.1f} s of CPU, "
                f"{cost.memory_mb:.0f} MB"
            ),
            flush=True,
        )

    def _cpu_s(self) -> float:
        """Return the CPU time of the commands that have ended, and of the machines that run."""
        machines = self._machines
        ended = os.times()
        pids = [pid for name in machines.running for pid in machines.processes(name)]
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split() for pid in pids)
        ticks = sum(int(stat[11]) + int(stat[12]) for stat in stats)
        return ticks / os.sysconf("SC_CLK_TCK") + ended.children_user + ended.children_system


def _peak_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])
