"""Types the commands of docs/vagrant.md."""

import re
from pathlib import Path
from typing import Final

from support.clients.manual import Step, steps, text_of
from support.vagrant.host import Host
from support.waiting import until

IN_A_ROW: Final = 20
"""If half of all connections failed, this many would succeed once in a million runs."""


def first_steps(project: Path) -> list[Step]:
    """Return `vagrant up` and the other commands before the first heading."""
    text = text_of("vagrant.md").partition("\n## ")[0]
    return list(steps(text.replace("/home/me/wherry", str(project))))


def start_as_advised(host: Host, project: Path, provider: str, advice: str) -> None:
    """Type the `vagrant up` that both a refusal and the page name, and the page's next commands."""
    (line,) = re.findall(rf"(vagrant up --provider={provider})`", advice)
    assert f"{line}`" in text_of("vagrant.md#choose-a-provider")
    up, *rest = first_steps(project)
    assert up.fits(host.type(line, project))
    for step in rest:
        assert step.fits(host.type(step.command, project))


def switch_the_master_off(host: Host, project: Path, *, timeout_s: float) -> list[str]:
    """Play that section, with the master's return; return the answers while it was off."""
    *before, halt, read = steps(text_of("vagrant.md#switch-the-master-off"))

    def answers() -> list[str]:
        printed = host.type(read.command.replace("-n 10", "-n +1"), project)
        return re.findall(r" stdout F (\w+)", printed)

    def wait_for_both(skipped: int) -> None:
        both = {"master", "node"}
        until(lambda: set(answers()[skipped:][-8:]) == both, "both pods", timeout_s=timeout_s)

    for step in before:
        assert step.fits(host.type(step.command, project))
    wait_for_both(0)
    earlier = len(answers())
    host.type(halt.command, project)
    until(lambda: answers()[-IN_A_ROW:] == ["node"] * IN_A_ROW, "no failure", timeout_s=timeout_s)
    assert host.type(read.command, project).count(" stdout F node") == len(read.lines)
    meanwhile = answers()[earlier:]

    assert first_steps(project)[0].fits(host.type("vagrant up", project))
    wait_for_both(earlier + len(meanwhile))
    return meanwhile
