"""Runs `wherry ARGUMENTS` in processes that are forked from one that has imported every command.

Imports take a second of CPU time, and a command that refuses its flags only milliseconds. Each
command still has a process of its own, with a real exit code and standard error.
"""

import contextlib
import gc
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

DEADLINE_S: Final = 120
Run = Callable[[Sequence[str]], subprocess.CompletedProcess[str]]


@contextlib.contextmanager
def fork_server(directory: Path) -> Iterator[Run]:
    """Yield a function like `subprocess.run`; the commands' output passes through `directory`."""
    out, err = directory / "stdout", directory / "stderr"
    argv = [sys.executable, "-P", __file__, out, err]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:

        def run(arguments: Sequence[str]) -> subprocess.CompletedProcess[str]:
            assert server.stdout
            print(json.dumps(arguments), file=server.stdin, flush=True)
            code = int(server.stdout.readline())
            return subprocess.CompletedProcess(arguments, code, out.read_text(), err.read_text())

        yield run


def _serve(out: str, err: str) -> None:
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # as `main` does before gRPC's import
    import click

    from wherry.cli.main import main, wherry

    context = click.Context(wherry)
    for name in wherry.list_commands(context):
        wherry.get_command(context, name)
    gc.freeze()
    for line in sys.stdin:
        if (pid := os.fork()) == 0:
            signal.alarm(DEADLINE_S)
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            for descriptor, path in enumerate((out, err), start=1):
                os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), descriptor)
            sys.argv = ["wherry", *json.loads(line)]
            main()
            return
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


if __name__ == "__main__":
    _serve(*sys.argv[1:])
