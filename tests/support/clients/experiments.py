"""Replays docs/experiments.md, whose reader has a root shell on a host and a terminal outside."""

import re
import subprocess
from collections.abc import Callable, Iterable

from lablib.errors import LabError
from lablib.waiting import until
from support.clients.manual import Step, steps, text_of

Terminal = Callable[[str], subprocess.CompletedProcess[str]]
"""Runs a script of bash."""

TEXT = text_of("experiments.md")
STEPS = list(steps(TEXT))
_READS = re.compile(r"kubectl (get|logs|exec|why) |(\S+ )?etcdctl |wherry status|curl |ip|bridge ")
_VARIES = {
    r"KUBE-SEP-\w+": "KUBE-SEP-HASH",
    r"(\w\w:){5}\w\w": "MAC",
    r"^( +\S+) +\d+ +\d+ +\d+$": r"\1 SCORES",
}


def replay(page: Iterable[Step], inside: Terminal, outside: Terminal) -> dict[str, str]:
    """Type the steps and compare their output; return what each command printed last.

    A command that only reads is repeated, as the page tells its reader to.
    """
    exports = ""
    printed = {}
    for step in page:
        if step.command.startswith("export "):
            name = step.command.split()[1].partition("=")[0]
            is_computed = "$(" in step.command  # once, as in the reader's shell
            value = inside(f"{step.command}; echo ${name}").stdout.strip() if is_computed else ""
            exports += f"export {name}={value}\n" if is_computed else f"{step.command}\n"
            continue
        terminal = outside if step.command.startswith("curl ") else inside
        script = f"exec 2>&1\n{exports}{step.command}"
        printed[step.command] = _type(step, lambda run=terminal, script=script: run(script))
        print(f"$ {step.command}\n{printed[step.command]}", flush=True)
    return printed


def _type(step: Step, run: Callable[[], subprocess.CompletedProcess[str]]) -> str:
    shown = Step(step.command, tuple(map(_plain, step.lines)))

    def attempt() -> subprocess.CompletedProcess[str]:
        done = run()
        if done.returncode or not shown.fits(_plain(done.stdout)):
            raise LabError(f"$ {step.command}\nexit {done.returncode}:\n{done.stdout}")
        return done

    if _READS.match(step.command):
        return until(attempt, "the page's output", timeout_s=120, interval_s=1).stdout
    return attempt().stdout


def _plain(text: str) -> str:
    for pattern, name in _VARIES.items():
        text = re.sub(pattern, name, text, flags=re.MULTILINE)
    return text


def check_addresses(printed: dict[str, str]) -> None:
    """Check what the page says of addresses, which the comparison of lines lets vary."""

    def output(part: str) -> str:
        (found,) = (text for command, text in printed.items() if part in command)
        return found

    client, web = (line.split()[2] for line in output("custom-columns").splitlines()[1:])
    subnet = client.rpartition(".")[0]
    assert output("--tail=1 | cut").strip() == client
    assert f"--to-destination {web}:80" in output("iptables-save")
    assert output("ip route").startswith(f"{web.rpartition('.')[0]}.0/24 ")
    sources = [line.split()[0] for line in output(".*/by-").splitlines()]
    assert sources[1:] == [f"{subnet}.0"] * 2
    assert not sources[0].endswith(".0")
