"""`popen` and `run` start `python -m wherry.cli COMMAND` as a fork, without its imports.

Imports are most of what a command or a short-lived store costs. So each pytest worker keeps one
server for each COMMAND, which has imported that command and nothing else. Its forks are real
processes, with their own pid, command line, signals and exit code. The test kit's process can be
forked too, and any other command line goes to `subprocess`.

    test --order, descriptors--> server --fork--> waiter --fork--> wherry COMMAND
         <-------------- pid, and later the exit code ---'

The lab and the tests that type the manual start new interpreters. So do benchmarks, soaks and
the long suites, which look at the memory and the start of processes.
"""

import atexit
import ctypes
import functools
import gc
import importlib
import json
import multiprocessing
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

WHERRY: Final = (sys.executable, "-m", "wherry.cli")
KIT: Final = (sys.executable, "-P", "-m", "wherry.testing.main")
DEADLINE_S: Final = 180
_ENABLED: Final = "PYTEST_VERSION" in os.environ and "WHERRY_RELEASE" not in os.environ
_ENVIRONMENT: Final = dict(os.environ)
_PROCESSES: Final = ("store", "apiserver", "scheduler", "controllers", "agent")
_LATER: Final = {
    "up": [f"wherry.{name}.command" for name in _PROCESSES] + ["wherry.agent.hollow_fleet"],
    "dashboard": ["wherry.dashboard.server"],
    "undo": ["wherry.undo.secret_values"],
}
"""What a command imports only when it runs, or in the processes that it forks in turn."""
_MAX_BYTES: Final = 1 << 20
_FORK: Final = multiprocessing.get_context("fork")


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
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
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


Process = Fork | subprocess.Popen[bytes]


class Order(NamedTuple):
    words: list[str]
    environment: dict[str, str]
    cwd: str
    network: str
    new_session: bool


def popen(
    argv: Sequence[Any],
    *,
    stdout: IO[Any],
    stderr: IO[Any],
    stdin: IO[Any] | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    start_new_session: bool = False,
) -> Process:
    """Like `subprocess.Popen`. The command may stand behind `nsenter --net=FILE --`."""
    argv = words = [str(word) for word in argv]
    network = ""
    if words[0] == "nsenter" and words[1].startswith("--net=") and words[2] == "--":
        words, network = words[3:], words[1].removeprefix("--net=")
    environment = dict(os.environ if env is None else env)
    is_ours = len(words) > 3 and (tuple(words[:3]) == WHERRY or tuple(words[:4]) == KIT)
    if not (_ENABLED and is_ours and _of_python(environment) == _of_python(_ENVIRONMENT)):
        return subprocess.Popen(
            argv,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=env,
            cwd=cwd,
            start_new_session=start_new_session,
        )
    order = Order(words, environment, str(cwd or Path.cwd()), network, start_new_session)
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs, Path(os.devnull).open() as nothing:
        files = (theirs, stdin or nothing, stdout, stderr)
        socket.send_fds(
            _server(words[3]), [json.dumps(order).encode()], [f.fileno() for f in files]
        )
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
    names = {name for name in environment if name.startswith("PYTHON")} - {"PYTHONUNBUFFERED"}
    return {name: environment[name] for name in names}


@functools.cache
def _server(command: str) -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        argv = [sys.executable, "-uP", __file__, command]
        server = subprocess.Popen(
            argv, stdin=theirs.fileno(), stdout=subprocess.DEVNULL, env=_ENVIRONMENT, cwd="/"
        )
    atexit.register(server.wait)
    atexit.register(ours.close)  # runs first
    return ours


def import_commands(*commands: str) -> None:
    """Import what forks of these commands need."""
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # as `main` does before gRPC's import
    gc.disable()
    from wherry.cli.about.commands import SUBCOMMANDS

    for command in commands:
        modules = [KIT[-1] if command == KIT[-1] else "wherry.cli.main", *_LATER.get(command, ())]
        if command in SUBCOMMANDS:
            modules.append(SUBCOMMANDS[command].module)
        for module in modules:
            importlib.import_module(module)
    gc.freeze()
    gc.enable()


def _serve(command: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the commands
    import_commands(command)
    orders = socket.socket(fileno=os.dup(0))
    while True:
        order, descriptors, _, _ = socket.recv_fds(orders, _MAX_BYTES, 4)
        if not order:
            os._exit(0)  # multiprocessing would wait for what a failed test has left running
        _FORK.Process(target=_wait, args=(orders, Order(*json.loads(order)), descriptors)).start()
        for descriptor in descriptors:
            os.close(descriptor)


def _wait(orders: socket.socket, order: Order, descriptors: list[int]) -> None:
    orders.close()
    fork_and_wait(order, descriptors)


def fork_and_wait(order: Order, descriptors: list[int]) -> None:
    """Run `order` on the last three descriptors; write its pid and exit code to the first."""
    child = _FORK.Process(target=_become, args=(order, descriptors))
    child.start()
    test, *streams = descriptors
    for descriptor in streams:
        os.close(descriptor)
    with suppress(ConnectionError):
        os.write(test, str(child.pid).encode())
        child.join()
        os.write(test, str(child.exitcode).encode())


def _become(order: Order, descriptors: list[int]) -> None:
    from wherry.process.process_title import set_command_line

    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number, descriptor in enumerate(descriptors[1:]):
        os.dup2(descriptor, number)
    for descriptor in descriptors:
        os.close(descriptor)
    if order.network:
        with Path(order.network).open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, order.network
    if order.new_session:
        os.setsid()
    os.chdir(order.cwd)
    os.environ.clear()
    os.environ.update(order.environment)
    set_command_line(order.words)
    sys.orig_argv = order.words
    sys.argv = order.words[order.words.index("-m") + 1 :]
    warnings.filterwarnings("ignore", module="runpy")  # the kit's module is imported already
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _serve(sys.argv[1])
