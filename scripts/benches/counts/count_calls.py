"""Runs `wherry ARGUMENTS`, and counts the calls of each of its processes in the file FOLDER/PID.

    python count_calls.py FOLDER ARGUMENTS...

Calls of built-in functions count too. The file is mapped, so the meter reads it without waking the
process. Forks are counted, but not a child that begins as a new interpreter.
"""

import mmap
import os
import runpy
import sys
import threading
from pathlib import Path
from types import FrameType


def count_into(folder: Path) -> None:
    path = folder / str(os.getpid())
    path.write_bytes(bytes(8))
    with path.open("r+b") as file:
        counter = memoryview(mmap.mmap(file.fileno(), 8)).cast("Q")

    def on_event(_frame: FrameType, event: str, _argument: object) -> None:
        if event in {"call", "c_call"}:
            counter[0] += 1

    threading.setprofile(on_event)
    sys.setprofile(on_event)


if __name__ == "__main__":
    counters = Path(sys.argv.pop(1))
    os.register_at_fork(after_in_child=lambda: count_into(counters))
    count_into(counters)
    runpy.run_module("wherry.cli", run_name="__main__", alter_sys=True)
