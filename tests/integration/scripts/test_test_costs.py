"""The CPU meter of `scripts/test`, while the processes that it reads exit."""

import os
import subprocess
import sys

import pytest

from testlib import costs

PARENT = """
import os, time
if (child := os.fork()) == 0:
    while time.process_time() < 0.2: pass
    os._exit(0)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
print("exited")
input()
os.wait()
print("reaped")
os.read(0, 1)
"""


@pytest.mark.parametrize("reads_before", [1, 2, 3])
def test_child_that_is_reaped_during_the_measurement_counts_once(monkeypatch, reads_before):
    argv = [sys.executable, "-uS", "-c", PARENT]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline() == b"exited\n"
        read = costs._read
        contents = []

        def read_then_reap(path):
            contents.append(read(path))
            if len(contents) == reads_before:
                os.write(parent.stdin.fileno(), b"\n")
                assert parent.stdout.readline() == b"reaped\n"
            return contents[-1]

        monkeypatch.setattr(costs, "_read", read_then_reap)
        during_s = costs._used_s(parent.pid)
        assert len(contents) >= reads_before
        assert during_s > 0.15
        assert during_s == pytest.approx(costs._used_s(parent.pid), abs=0.05)


def test_measurement_ends_although_children_are_reaped_all_the_time(monkeypatch):
    reaped = iter(range(100))
    monkeypatch.setattr(costs, "_own_and_reaped_ticks", lambda _pid: (1000, next(reaped)))
    monkeypatch.setattr(costs, "_children", lambda _pid: [])
    assert 1000 <= costs._tree_ticks("1") < 1100
