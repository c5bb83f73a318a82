"""Runs one stage of `scripts/test`, and appends its wall and CPU time to a file.

    python -m support.stage FILE NAME NICE COMMAND...

Labs and containerd's shims leave their parents. This process adopts them as a subreaper, so their
CPU time counts. The command gets a session of its own: Linux shares the CPU between sessions first
(`man 7 sched`, autogroup), so a stage's busy workers cannot starve the clients of another stage.
NICE is the weight of that session.
"""

import contextlib
import ctypes
import os
import resource
import signal
import sys
import time
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36


def main(file: str, name: str, nice: str, *command: str) -> int:
    began = time.perf_counter()
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    # A shell starts background jobs deaf to Ctrl-C; pytest has to clean up.
    heard = (signal.SIGINT, signal.SIGPIPE)
    child = os.posix_spawnp(command[0], command, os.environ, setsid=True, setsigdef=heard)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: os.killpg(child, signal.SIGINT))
    with contextlib.suppress(OSError):  # no autogroups, or a negative value without root
        Path(f"/proc/{child}/autogroup").write_text(nice)
    while (ended := os.wait())[0] != child:
        pass
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    wall_s, cpu_s = time.perf_counter() - began, used.ru_utime + used.ru_stime
    with Path(file).open("a") as times:
        times.write(f"{wall_s:5.0f} s {cpu_s:5.0f} s  {name}\n")
    return os.waitstatus_to_exitcode(ended[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
