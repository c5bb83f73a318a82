"""`popen` and `run` start `python -m wherry.cli COMMAND` as a fork, without its imports.

Imports are most of what a command or a short-lived store costs. So each pytest worker keeps one
server for each COMMAND, which has imported that command and nothing else. Its forks are real
processes, with their own pid, command line, signals and exit code. Any other command line goes to
`subprocess`. New interpreters are still tried by the lab, and by the tests that type the manual.

    test --order, descriptors--> server --fork--> waiter --fork--> wherry COMMAND
         <-------------- pid, and later the exit code ---'
"""

import atexit
import ctypes
import functools
import gc
import importlib
import json
import multiprocessing
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final

WHERRY: Final = (sys.executable, "-m", "wherry.cli")
DEADLINE_S: Final = 180
_LATER: Final = {
    "up": [
        f"wherry.{name}.command"
        for name in ("store", "apiserver", "scheduler", "controllers", "agent")
    ]
    + ["wherry.agent.hollow_fleet"],
}
"""What a command imports only when it runs, or in the processes that it forks in turn."""
_MAX_BYTES: Final = 1 << 20


class Fork:
    """The part of `subprocess.Popen` that tests use."""

    def __init__(self, args: list[str], waiter: socket.socket) -> None:
        self.args = args
        self.returncode: int | None = None
        self._waiter = waiter
        self.pid = int(waiter.recv(32))

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            watched = select.poll()
            watched.register(self._waiter, select.POLLIN)
            if not watched.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(self.args, timeout)
            with self._waiter:
                self.returncode = int(self._waiter.recv(32))
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __enter__(self) -> "Fork":
        return self

    def __exit__(self, *_: object) -> None:
        self.wait()


Process = Fork | subprocess.Popen


def popen(
    argv: Sequence[Any],
    *,
    stdout: IO[Any],
    stderr: IO[Any],
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    start_new_session: bool = False,
) -> Process:
    """Like `subprocess.Popen`. The command may stand behind `nsenter --net=FILE --`."""
    words, network = [str(word) for word in argv], ""
    if words[0] == "nsenter" and words[1].startswith("--net=") and words[2] == "--":
        words, network = words[3:], words[1].removeprefix("--net=")
    environment = dict(os.environ if env is None else env)
    if tuple(words[:3]) != WHERRY or len(words) < 4 or _of_python(environment) != _PYTHON:
        how = {"env": env, "cwd": cwd, "start_new_session": start_new_session}
        return subprocess.Popen([str(word) for word in argv], stdout=stdout, stderr=stderr, **how)
    order = [words, environment, str(cwd or Path.cwd()), network, start_new_session]
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        descriptors = [theirs.fileno(), stdout.fileno(), stderr.fileno()]
        socket.send_fds(_server(words[3]), [json.dumps(order).encode()], descriptors)
    return Fork(words, ours)


def run(
    argv: Sequence[Any], *, timeout: float = DEADLINE_S, **how: Any
) -> subprocess.CompletedProcess[str]:
    """Like `subprocess.run` with `capture_output` and `text`."""
    with tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
        with popen(argv, stdout=out, stderr=err, **how) as process:
            try:
                code = process.wait(timeout)
            finally:
                process.kill()
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(argv, code, out.read(), err.read())


def _of_python(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that a running interpreter does not read again."""
    return {
        name: value
        for name, value in environment.items()
        if name.startswith("PYTHON") and name != "PYTHONUNBUFFERED"
    }


_ENVIRONMENT: Final = dict(os.environ)
_PYTHON: Final = _of_python(_ENVIRONMENT)


@functools.cache
def _server(command: str) -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        argv = [sys.executable, "-uP", __file__, command]
        server = subprocess.Popen(
            argv, stdin=theirs, stdout=subprocess.DEVNULL, env=_ENVIRONMENT, cwd="/"
        )
    atexit.register(lambda: (ours.close(), server.wait()))
    return ours


def _serve(command: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the commands
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # as `main` does before gRPC's import
    gc.disable()
    from wherry.cli.main import SUBCOMMANDS, main

    if command in SUBCOMMANDS:
        for module in (SUBCOMMANDS[command].module, *_LATER.get(command, ())):
            importlib.import_module(module)
    gc.freeze()
    gc.enable()
    orders, context = socket.socket(fileno=os.dup(0)), multiprocessing.get_context("fork")
    with Path(os.devnull).open() as nothing:
        os.dup2(nothing.fileno(), 0)

    def become(words, environment, cwd, network, new_session, test, out, err) -> None:
        from wherry.process.command_line import set_command_line

        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.dup2(out, 1)
        os.dup2(err, 2)
        for descriptor in (test, out, err):
            os.close(descriptor)
        if network:
            with Path(network).open() as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, network
        if new_session:
            os.setsid()
        os.chdir(cwd)
        os.environ.clear()
        os.environ.update(environment)
        set_command_line(words)
        sys.orig_argv, sys.argv = words, ["wherry", *words[3:]]
        main()

    def wait(order: bytes, descriptors: list[int]) -> None:
        orders.close()
        child = context.Process(target=become, args=(*json.loads(order), *descriptors))
        child.start()
        with suppress(BrokenPipeError):
            os.write(descriptors[0], b"%d" % child.pid)
            child.join()
            os.write(descriptors[0], b"%d" % child.exitcode)

    while True:
        order, descriptors, _, _ = socket.recv_fds(orders, _MAX_BYTES, 3)
        if not order:
            os._exit(0)  # multiprocessing would wait for what a failed test has left running
        context.Process(target=wait, args=(order, descriptors)).start()
        for descriptor in descriptors:
            os.close(descriptor)


if __name__ == "__main__":
    _serve(sys.argv[1])
