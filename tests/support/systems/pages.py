"""Types the commands of a page for owners on systems, and knows which of them nobody has typed.

A command is a line of a code block (in a transcript, one after `$ `), or a code span that begins
with a program. A line must be typed from its own section. A span such as `wherry join` often only
names a command, so any typed command that begins with it counts.
"""

import fnmatch
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from lablib.waiting import until
from support.clients.manual import Step, steps, text_of
from support.systems.system import ADMIN, System

_PROGRAM = re.compile(
    r"(sudo|wherry|kubectl|systemctl|journalctl|pipx|apt|ctr|etcdctl|docker|vagrant|head|export"
    r"|mv|rm|cp|ls|cat|nft|ip|curl|dpkg|git|scripts/\S+) \S|systemd-cgls"
)
_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
_NOISE = re.compile(
    r"^warning: (the clock|no pod was tried|kubectl 1.20 is too old).*"
    r"|^cannot pull registry.k8s.io/kubectl.*\ninstall the packages kubernetes-client",
    re.MULTILINE,
)
"""A site has no time server, and no registry before `--registry-mirror`."""
_READER = f"KUBECONFIG={ADMIN} WHERRY_YES=1"
"""The reader has a terminal, and answers its questions with yes."""


@dataclass(frozen=True)
class Command:
    """`block` counts the section's blocks of commands; it is None for a span."""

    section: str
    block: int | None
    step: Step


@dataclass(frozen=True)
class Variant:
    """How a command is typed, and its exit code; see `Page`."""

    words: Mapping[str, str]
    more: str = ""
    code: int = 0
    pipx: str = ""


def commands(text: str) -> Iterator[Command]:
    """Yield the commands of a page; the section before the first heading is ""."""
    parts = ["", *re.split(r"^##+ (.*)\n", text, flags=re.MULTILINE)]
    for section, body in zip(parts[::2], parts[1::2], strict=True):
        shell = (found for found in _BLOCK.finditer(body) if found[1] in ("", "sh", "console"))
        for number, block in enumerate(shell):
            lines = [Step(line.strip(), ("...",)) for line in block[2].splitlines() if line.strip()]
            for step in list(steps(block[0])) or lines:
                yield Command(section, number, step)
        for span in re.findall(r"`([^`]+)`", _BLOCK.sub("", body)):
            if _PROGRAM.match(span := " ".join(span.split())):
                yield Command(section, None, Step(span, ("...",)))


def _bare(command: str) -> str:
    return f"{command.removeprefix('sudo ').removesuffix(' ...')} "


class Page:
    """Pages or sections of docs/, as for `text_of`, whose reader is at `section`.

    Attributes:
        words: What stands for a placeholder or an example, such as TOKEN.
    """

    def __init__(self, *parts: str) -> None:
        self.text = text_of(*parts)
        self._commands = list(commands(self.text))
        self._typed: set[Command] = set()
        self._lines: list[str] = []
        self.section = ""
        self.words: dict[str, str] = {}

    def block(self, system: System, number: int = 0, *, pipx: str = "", **words: str) -> str:
        """Type all lines of a block of the section, and return what they print.

        `pipx` is an installer. It stands for `pipx run ...` while the system has no `wherry`.
        """
        lines = [c for c in self._commands if (c.section, c.block) == (self.section, number)]
        assert lines, f"{self.section!r} has no block {number}"
        return "".join(self._type(system, line, Variant(words, pipx=pipx)) for line in lines)

    def type(
        self,
        system: System,
        begin: str,
        *,
        more: str = "",
        code: int = 0,
        pipx: str = "",
        **words: str,
    ) -> str:
        """Type the shortest command that begins so, of the section if it has one, and then
        `more`.
        """
        found = [c for c in self._commands if c.step.command.startswith(begin)]
        assert found, f"the page has no command that begins with {begin!r}"
        command = min(found, key=lambda c: (c.section != self.section, len(c.step.command)))
        return self._type(system, command, Variant(words, more, code, pipx))

    def _type(self, system: System, command: Command, variant: Variant) -> str:
        def filled(text: str) -> str:
            for word, actual in {**self.words, **variant.words}.items():
                text = re.sub(rf"(?<![\w-]){re.escape(word)}(?![\w-])", actual, text)
            return text

        line = f"{filled(command.step.command)} {variant.more}".strip()
        path = f"PATH=$PATH:{Path(variant.pipx).parent}; " if variant.pipx else ""
        script = f"exec 2>&1; set -o pipefail; cd /root; export {_READER}; {path}{line}"
        done = system.attempt("bash", "-c", script, timeout_s=900)
        print(f"{system.guest.name}# {line}\n{done.stdout}", flush=True)
        assert done.returncode == variant.code, f"{line}\n{done.stdout}"
        shown = Step(line, tuple(map(filled, command.step.lines)))
        assert shown.fits(_NOISE.sub("", done.stdout)), line
        self._typed.add(command)
        self._lines.append(_bare(f"{command.step.command} {variant.more}"))
        return done.stdout

    def check(self, exceptions: Mapping[str, str]) -> None:
        """Fail for a command that was not typed, and for an exception that excuses none.

        Args:
            exceptions: The reason by the command, in which `*` stands for any text.
        """
        left = {
            command.step.command
            for command in self._commands
            if command not in self._typed
            and (command.block is not None or not self._names_typed(command.step.command))
        }
        excused = {pattern: fnmatch.filter(left, pattern) for pattern in exceptions}
        missing = sorted(left.difference(*excused.values()))
        needless = [pattern for pattern, found in excused.items() if not found]
        assert (missing, needless) == ([], []), f"not run: {missing}; excuse nothing: {needless}"

    def _names_typed(self, span: str) -> bool:
        return any(line.startswith(_bare(span)) for line in self._lines)


def eventually(system: System, *arguments: str) -> str:
    """Repeat kubectl on a master until it prints something."""
    what = f"kubectl {' '.join(arguments)}"
    return until(lambda: system.kubectl(*arguments), what, timeout_s=300, interval_s=2)
