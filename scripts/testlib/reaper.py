"""Runs a command as a subreaper, so that the CPU time of all its descendants can be counted.

    python reaper.py NICE COMMAND...

Labs and containerd's shims leave their parents, and this process adopts them. The command gets a
session of its own: Linux shares the CPU between sessions first (`man 7 sched`, autogroup), and NICE
is the weight of that session. A signal to this process, or the death of its parent, reaches the
command as Ctrl-C, so that pytest removes its clusters.
"""

import contextlib
import ctypes
import os
import signal
import sys
from pathlib import Path
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def main(nice: str, *command: str) -> int:
    # A shell starts background jobs deaf to Ctrl-C.
    heard = (signal.SIGINT, signal.SIGPIPE)
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    child = os.posix_spawnp(command[0], command, os.environ, setsid=True, setsigdef=heard)

    def interrupt(*_: object) -> None:
        for number in stops:  # a second Ctrl-C would end the clean-up
            signal.signal(number, signal.SIG_IGN)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child, signal.SIGINT)

    stops = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in stops:
        signal.signal(number, interrupt)
    prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    with contextlib.suppress(OSError):  # no autogroups, or a negative value without root
        Path(f"/proc/{child}/autogroup").write_text(nice)
    while (ended := os.wait())[0] != child:
        pass
    code = os.waitstatus_to_exitcode(ended[1])
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
