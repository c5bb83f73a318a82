"""A machine to provision: a namespace host with its own files where provisioning writes.

It has its own network, mount and process namespaces. Killing its first process ends
everything in it, containers included, and with the last process its mounts are gone too.
"""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from support.clusters.lab import call
from support.waiting import until

LAYERED = ("etc", "opt", "usr")
"""Directories in which a machine sees this one's files, and keeps its changes to itself."""
OWN = ("run", "var/lib", "var/log")
"""Directories that are empty on a new machine."""


@dataclass(frozen=True)
class Machine:
    """A running machine; `pid` is its first process, seen from outside."""

    pid: int
    files: Path

    def run(
        self, *command: str | Path, env: dict[str, str] | None = None, timeout_s: float = 300
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on it, to its end."""
        inside = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--"]
        settings = [f"{name}={value}" for name, value in (env or {}).items()]
        return call([*inside, "env", *settings, *command], timeout_s=timeout_s)

    def path(self, path: str) -> Path:
        """Where one of the machine's own files is, seen from outside."""
        return self.files / path.lstrip("/")

    def own_files(self) -> set[str]:
        """The files and directories that the machine has made or changed, without /run."""
        found = (path for top in (*LAYERED, *OWN[1:]) for path in (self.files / top).rglob("*"))
        names = {Path("/", path.relative_to(self.files)): path for path in found}
        # A directory of the lower layer is copied up as soon as a file is made in it.
        return {
            str(name)
            for name, path in names.items()
            if not (path.is_dir() and name.is_dir() and name.parts[1] in LAYERED)
        }


@contextlib.contextmanager
def running_machine(netns: str, files: Path) -> Iterator[Machine]:
    """Boot a machine in a network namespace; switched off at the end of the block."""
    for directory in (*LAYERED, *OWN, *(f"work/{each}" for each in LAYERED)):
        (files / directory).mkdir(parents=True, exist_ok=True)
    (files / "var/lib/dpkg").mkdir()
    shutil.copy("/var/lib/dpkg/status", files / "var/lib/dpkg")
    mounts = " && ".join(
        [
            *(
                f"mount -t overlay -o lowerdir=/{each},upperdir={files / each},"
                f"workdir={files}/work/{each} overlay /{each}"
                for each in LAYERED
            ),
            *(f"mount --bind {files / each} /{each}" for each in OWN),
        ]
    )
    # The first process must not be a program that forgets its orphans: a shell reaps them.
    script = f"{mounts} && touch {files}/booted && while sleep 1000; do :; done"
    with subprocess.Popen(
        [
            *("nsenter", f"--net=/run/netns/{netns}", "--"),
            *("unshare", "--mount", "--propagation=private", "--pid", "--fork"),
            *("--kill-child=KILL", "--mount-proc", "bash", "-c", script),
        ],
        stdin=subprocess.DEVNULL,
    ) as outer:
        try:
            until((files / "booted").exists, "the machine's boot", timeout_s=60)
            children = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text().split()
            machine = Machine(int(children[0]), files)
            try:
                yield machine
            finally:
                os.kill(machine.pid, signal.SIGKILL)  # and with it everything inside
                outer.wait(timeout=60)
        finally:
            outer.kill()
