"""Runs a program whose fsync and fdatasync calls are as slow as a file says.

    disk.py FILE COMMAND...

A seccomp filter hands these calls to a child process, which lets each go on after its delay
(seccomp_unotify(2), Linux 5.5). That works for Go programs too, and needs no device mapper.
"""

import ctypes
import fcntl
import heapq
import json
import os
import select
import struct
import sys
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from random import SystemRandom
from typing import Final

_SYSCALLS: Final = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
"""The numbers of seccomp, fsync and fdatasync."""
_LOAD = 0x20
_JUMP_IF_EQUAL = 0x15
_RETURN = 0x06
_ALLOW = 0x7FFF0000
_NOTIFY = 0x7FC00000
_SET_MODE_FILTER = 1
_NEW_LISTENER = 8
_RECEIVE = 0xC0502100
_SEND = 0xC0182101
_CONTINUE = 1


@dataclass(frozen=True, slots=True)
class DiskDelays:
    """Each sync takes from `least_s` to `most_s` longer; with `stall_chance`, `stall_s` instead."""

    least_s: float = 0.0
    most_s: float = 0.0
    stall_s: float = 0.0
    stall_chance: float = 0.0

    def save(self, file: Path) -> None:
        """Make these the delays of the programs that were started with `file`."""
        fresh = file.with_suffix(".new")
        fresh.write_text(json.dumps(asdict(self)))
        fresh.replace(file)

    def draw_s(self) -> float:
        rng = SystemRandom()
        stalls = rng.random() < self.stall_chance
        return self.stall_s if stalls else rng.uniform(self.least_s, self.most_s)


def slow_disk_wrapper(file: Path) -> tuple[str, ...]:
    """Return what stands before a command whose disk is to follow `file`; without it, it is
    fast.
    """
    return sys.executable, "-I", __file__, str(file)


def _intercept_syncs() -> int:
    """Install the filter in this process, and return the descriptor at which its calls arrive."""
    seccomp, fsync, fdatasync = _SYSCALLS[os.uname().machine]
    steps = (
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 2, 0, fsync),
        (_JUMP_IF_EQUAL, 1, 0, fdatasync),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _NOTIFY),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    listener: int = libc.syscall(seccomp, _SET_MODE_FILTER, _NEW_LISTENER, program)
    if listener < 0:
        sys.exit(f"cannot slow down the disk: seccomp: {os.strerror(ctypes.get_errno())}")
    return listener


def _read_delays(file: Path) -> DiskDelays:
    try:
        return DiskDelays(**json.loads(file.read_text()))
    except FileNotFoundError:
        return DiskDelays()


def _delay_syncs(listener: int, program: int, file: Path) -> None:
    """Serve the calls until the pidfd `program` says that it has ended."""
    waiting: list[tuple[float, bytes]] = []  # when each call goes on, and its id
    while True:
        wait_s = max(0.0, waiting[0][0] - time.perf_counter()) if waiting else None
        readable, _, _ = select.select([listener, program], [], [], wait_s)
        if program in readable:
            return
        with suppress(FileNotFoundError):  # a signal has interrupted the call
            if readable:
                call = fcntl.ioctl(listener, _RECEIVE, bytes(80))[:8]
                heapq.heappush(waiting, (time.perf_counter() + _read_delays(file).draw_s(), call))
            while waiting and waiting[0][0] <= time.perf_counter():
                answer = heapq.heappop(waiting)[1] + struct.pack("qiI", 0, 0, _CONTINUE)
                fcntl.ioctl(listener, _SEND, answer)


def main(file: str, *command: str) -> None:
    listener = _intercept_syncs()
    program = os.pidfd_open(os.getpid())
    if os.fork() == 0:
        _delay_syncs(listener, program, Path(file))
    else:
        os.execvp(command[0], command)  # noqa: S606  # so that the pid is the program's


if __name__ == "__main__":
    main(*sys.argv[1:])
