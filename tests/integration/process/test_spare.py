"""Children that begin as forks of their supervisor, beside those that begin as new interpreters."""

import json
import subprocess
import sys
from pathlib import Path

CHILD = """
import json, os, signal, sys
line = open("/proc/self/cmdline").read().split("\\0")[:-1]
stdin = os.readlink("/proc/self/fd/0")
print(json.dumps({
    "forked": "asyncio" in sys.modules,
    "same": [line, sys.argv[1:], os.getsid(0) == os.getpid(), os.getppid(), stdin],
}), flush=True)
signal.pause()
"""
SUPERVISOR = """
import asyncio, os, pathlib, random, signal, sys
from wherry.process.prefork import fork_spares
from wherry.process.supervisor import ChildSpec, Supervisor

async def printed(log, lines):
    while not log.exists() or log.read_text().count("\\n") < lines:
        await asyncio.sleep(0.02)

async def main():
    argv = [sys.executable, "-m", "child", "two words", "\\u00e4" * 3000]
    a, b = (ChildSpec(name, argv, pathlib.Path(name)) for name in "ab")
    supervisor = Supervisor([a, b], rng=random.Random(1), spares=spares)
    task = asyncio.ensure_future(supervisor.run())
    await printed(a.log_file, 1)
    await printed(b.log_file, 1)
    os.kill(supervisor.states()["b"][1], signal.SIGKILL)
    await printed(b.log_file, 2)
    task.cancel()
    await asyncio.wait([task])

spares = fork_spares(3)
os.kill(spares[0].pid, signal.SIGKILL)
os.waitid(os.P_PID, spares[0].pid, os.WEXITED | os.WNOWAIT)
asyncio.run(main())
spares[2].dismiss()
"""


def test_preforked_child_behaves_like_a_new_interpreter(tmp_path: Path) -> None:
    """The spare of `a` is dead, `b` is killed once, and the third spare is never needed."""
    (tmp_path / "child.py").write_text(CHILD)
    argv = [sys.executable, "-c", SUPERVISOR]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "process exited; restarting it\n")
    lines = [line for name in "ab" for line in (tmp_path / name).read_text().splitlines()]
    lives = list(map(json.loads, lines))
    assert [life["forked"] for life in lives] == [False, True, False]
    assert lives[0]["same"] == lives[1]["same"] == lives[2]["same"]


def test_preforking_works_without_pidfd_open() -> None:
    script = "import os; del os.pidfd_open; import wherry.process.prefork as s\n"
    script += "(spare,) = s.fork_spares(1); spare.dismiss()"
    argv = [sys.executable, "-c", script]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
