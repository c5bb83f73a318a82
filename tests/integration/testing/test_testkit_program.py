"""`wherry test` as a parent: terminal, signals, exit codes, and what is left."""

import os
import pty
import select
import signal
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.clusters.any_language import DEADLINE_S, environment, shell, started
from support.clusters.kit import is_gone
from support.waiting import until

PARENT = """
import os, sys
from wherry.testing.command import program
program.GRACE_S = float(os.environ.get("GRACE_S", 300))
sys.exit(program.exit_code(program.ProgramRunner().run(sys.argv[1:], os.environ).code))
"""
"""The command without its cluster, whose start would take most of these tests' time."""
COUNTING = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, wanted := {1, 2, 3, 15})
print("ready", flush=True)
got = []
while 15 not in got:
    got.append(signal.sigwait(wanted).value)
    print(f"got {got};", flush=True)
sys.exit(7)
"""
LEAVING = """
setsid sleep 1000 &
echo $! $$ > new
mv new pids
"""


class Terminal:
    def __init__(self, descriptor, process):
        self.descriptor = descriptor
        self.process = process
        self.seen = ""

    def type(self, text):
        os.write(self.descriptor, text.encode())

    def expect(self, text):
        def is_shown():
            while text not in self.seen and select.select([self.descriptor], [], [], 0)[0]:
                self.seen += os.read(self.descriptor, 4096).decode()
            return text in self.seen

        try:
            until(is_shown, text, timeout_s=60)
        except AssertionError:
            pytest.fail(f"the terminal does not show {text!r}, but:\n{self.seen}")


@contextmanager
def on_terminal(*command, env=None):
    """The test keeps the program's side open too, so that reading never fails."""
    ours, theirs = pty.openpty()
    take = "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); "
    take += "os.execvp(sys.argv[1], sys.argv[1:])"
    streams = {"stdin": theirs, "stdout": theirs, "stderr": theirs}
    try:
        with started([sys.executable, "-S", "-c", take, *command], env=env, **streams) as process:
            yield Terminal(ours, process)
    finally:
        os.close(ours)
        os.close(theirs)


def parent(*command):
    return [sys.executable, "-c", PARENT, *command]


@pytest.mark.parametrize(("key", "number"), [("\x03", 2), ("\x1c", 3), (None, 2), (None, 1)])
def test_a_signal_from_the_keyboard_or_from_kill_arrives_once(key, number):
    with on_terminal(*parent(sys.executable, "-S", "-c", COUNTING)) as terminal:
        terminal.expect("ready")
        got = []
        for _ in range(5):  # a second signal may merge with the first, but hardly each time
            got.append(number)
            if key:
                terminal.type(key)
            else:
                terminal.process.send_signal(number)
            terminal.expect(f"got {got};")
        terminal.process.terminate()
        terminal.expect(f"got {[*got, 15]};")
        assert terminal.process.wait(DEADLINE_S) == 7


def test_signal_between_two_waits_is_forwarded_to_the_child(tmp_path):
    stop = "lambda: os.path.exists(os.environ['READY']) and os.kill(os.getpid(), 2) or ''"
    interrupting = PARENT.replace("os.environ).code", f"os.environ, {stop}).code")
    counting = (sys.executable, "-S", "-c", COUNTING.replace("15 not in got", "not got"))
    env = os.environ | {"READY": str(tmp_path / "ready")}
    with on_terminal(sys.executable, "-c", interrupting, *counting, env=env) as terminal:
        terminal.expect("ready")
        (tmp_path / "ready").touch()
        terminal.expect("got [2];")


def test_sigstop_during_a_wait_is_not_mistaken_for_a_received_signal():
    """Uninitialized memory often reads as signal 0, so any result of the wait is a failure."""
    watching = "import signal, sys; wait = signal.sigtimedwait\n"
    watching += "signal.sigtimedwait = lambda *given: wait(*given) and sys.exit(9)\n"
    stop = "kill -STOP $PPID; sleep 0.1; kill -CONT $PPID; sleep 0.02;"
    with started([sys.executable, "-c", watching + PARENT, "sh", "-c", stop * 10]) as process:
        assert process.wait(DEADLINE_S) == 0


def test_a_program_that_ignores_sigterm_is_killed():
    deaf = parent("sh", "-c", "trap '' TERM; echo ready; exec sleep 1000")
    with on_terminal(*deaf, env=os.environ | {"GRACE_S": "0.1"}) as terminal:
        terminal.expect("ready")
        terminal.process.terminate()
        assert terminal.process.wait(DEADLINE_S) == 128 + signal.SIGKILL


def test_under_nohup_the_program_ignores_sighup_too(tmp_path):
    with started(["nohup", *parent("sh", "-c", "kill -HUP $$ $PPID")], cwd=tmp_path) as process:
        assert process.wait(DEADLINE_S) == 0


def test_child_reads_the_terminal_and_handles_ctrl_z_and_ctrl_c(tmp_path):
    env = environment(tmp_path) | {"PS1": "prompt> "}
    (tmp_path / "echo").write_text(
        'echo $$ > "$0.pid"; echo ready; while read line; do echo "<$line>"; done'
    )
    loop = f"bash -c 'while :; do wherry test --nodes 0 -- sh {tmp_path}/echo; done'"
    with on_terminal("bash", "--norc", "--noediting", "-i", env=env) as terminal:
        try:
            terminal.type(f"{loop}\n")
            terminal.expect("ready")
            terminal.type("one\n")
            terminal.expect("<one>")
            terminal.type("\x1a")
            terminal.expect("Stopped")
            # bash says that of its own child. Until the program stops too, it takes what is typed.
            stat = Path("/proc", (tmp_path / "echo.pid").read_text().strip(), "stat")
            until(lambda: ") T " in stat.read_text(), "the program's stop")
            terminal.type("fg\ntwo\n")
            terminal.expect("<two>")
            terminal.seen = ""
            terminal.type("\x03")
            terminal.expect("prompt> ")
            terminal.type('echo "code $?"\n')
            terminal.expect("code 130")
        finally:
            terminal.process.send_signal(signal.SIGHUP)  # bash passes it on to its jobs
            terminal.process.wait(DEADLINE_S)
    assert "Traceback" not in terminal.seen
    assert list((tmp_path / "tmp").iterdir()) == []


def test_failed_run_returns_the_childs_exit_code_reports_and_cleans_up(tmp_path):
    (tmp_path / "leaving").write_text(f"{LEAVING}\nenv; exit 3")
    other = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "HELM_KUBEAPISERVER": "https://127.0.0.1:1"}
    script = "wherry test --operator 'echo no luck' sh leaving"
    code, output = shell(script, tmp_path, environment(tmp_path) | other)
    assert code == 3, output
    assert "--- output of operator (exited with code 0)\nno luck\n" in output
    assert f"KUBECONFIG={tmp_path}" in output
    assert not [name for name in other if name in output]
    assert all(map(is_gone, (tmp_path / "pids").read_text().split()))
    assert not [*(tmp_path / "tmp").glob("wherry-*/**/*.kubeconfig")]


def test_nothing_is_left_after_kill_9(tmp_path):
    command = ["wherry", "test", "--nodes=0", "--", "sh", "-c", f"{LEAVING}exec sleep 1000"]
    with started(command, env=environment(tmp_path), cwd=tmp_path) as process:
        until(lambda: (tmp_path / "pids").exists() or process.poll() is not None, "the start")
        assert list((tmp_path / "tmp").iterdir())
        process.kill()
        pids = (tmp_path / "pids").read_text().split()
        until(lambda: all(map(is_gone, pids)), "the end of the program and its daemon")
    until(lambda: not list((tmp_path / "tmp").iterdir()), "the removal of all files")


def test_program_is_stopped_when_the_operator_exits(tmp_path):
    operator = 'ls "$WHERRY_WEBHOOK_CERT_DIR"; echo "port $WHERRY_WEBHOOK_PORT"; exit 4'
    script = f"wherry test --nodes 0 --forward a/b:9443 --operator '{operator}' -- sleep 1000"
    code, output = shell(script, tmp_path, environment(tmp_path))
    assert code == 1
    assert "tls.key\nport 9443\n" in output
    assert output.endswith("wherry: the operator exited with code 4, so sleep was stopped\n")


slow = pytest.mark.release


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("--service-account a/b true", 2, "need --operator"),
        pytest.param("--prepare absent true", 2, "'absent' does not exist", marks=slow),
        pytest.param("--operator x --forward a/b:c true", 2, "NAME[:PORT]", marks=slow),
        pytest.param("absent", 127, "wherry: cannot run absent: No such file", marks=slow),
        pytest.param("./pod.yaml", 126, "Permission denied", marks=slow),
        pytest.param("sh -c 'kill -9 $$'", 137, "", marks=slow),
        pytest.param("--prepare /bin/false true", 2, "exited with code 1", marks=slow),
        pytest.param("--prepare pod.yaml true", 2, '--prepare pod.yaml: Pod "a" is', marks=slow),
        pytest.param("--date soon true", 2, "expected one such as", marks=slow),
        pytest.param(
            "--operator x --service-account a/b true", 2, "create it with --prepare", marks=slow
        ),
    ],
)
def test_startup_failures_give_an_exit_code_and_a_clear_message(tmp_path, arguments, code, message):
    (tmp_path / "pod.yaml").write_text("{apiVersion: v1, kind: Pod, metadata: {name: a}}")
    ended, output = shell(f"wherry test --nodes 0 {arguments}", tmp_path, environment(tmp_path))
    assert (ended, message in output, "Traceback" in output) == (code, True, False), output
    assert list((tmp_path / "tmp").iterdir()) == []
