"""One bash with the functions of `hosts.sh`. The lines that it has run are a life's script."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from support import ROOT

_HOSTS: Final = ". tests/support/lives/hosts.sh"
_UNSHARE: Final = ("unshare", "--net", "--mount-proc", "--pid", "--fork", "--kill-child", "bash")


class Result(NamedTuple):
    code: int
    output: str


class Shell:
    """`transcript.log` in the directory has each line with its output."""

    def __init__(self, bash: subprocess.Popen[str], directory: Path) -> None:
        self._bash = bash
        self._directory = directory
        self.lines: list[str] = []

    def run(self, line: str, *, record: bool = True) -> Result:
        """Run a line. One that only reads need not be recorded for the script."""
        assert self._bash.stdin is not None
        assert self._bash.stdout is not None
        file = self._directory / "output"
        began_s = time.perf_counter()
        self._bash.stdin.write(f"{{ {line}\n}} > '{file}' 2>&1 < /dev/null; echo $?\n")
        self._bash.stdin.flush()
        code = self._bash.stdout.readline()
        result = Result(int(code or -1), file.read_text(errors="replace").strip())
        assert code, f"the shell ended at {line}: {result.output}"
        with (self._directory / "transcript.log").open("a") as log:
            took_s = time.perf_counter() - began_s
            log.write(f"$ {line}\n{result.output}\n[exit {result.code}, {took_s:.1f} s]\n")
        if record:
            self.lines.append(line)
        return result

    def comment(self, text: str) -> None:
        self.run(f": # {text}", record=False)
        self.lines += ["", f"# {text}"]


def format_script(title: str, lines: list[str]) -> str:
    """Return a script whose exit code is that of its last line."""
    head = ["#!/usr/bin/env bash", *(f"# {line}" for line in title.splitlines()), _HOSTS]
    return "\n".join([*head, *lines, ""])


@contextmanager
def open_shell(directory: Path) -> Iterator[Shell]:
    """Make the machines in `directory`, and end all their processes afterwards."""
    directory.mkdir(parents=True, exist_ok=True)
    env = {"LIFE_PYTHON": sys.executable, **os.environ, "LIFE_DIR": str(directory)}
    with subprocess.Popen(
        _UNSHARE, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=env
    ) as bash:
        try:
            shell = Shell(bash, directory)
            made = shell.run(_HOSTS, record=False)
            assert made.code == 0, made.output
            yield shell
        except BaseException:
            bash.kill()  # a command may be running; otherwise bash ends with its input
            raise
