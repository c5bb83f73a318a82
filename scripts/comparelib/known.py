"""The known differences, read from `known.txt`, whose first lines describe its format."""

import re
from collections import Counter
from pathlib import Path
from typing import NamedTuple

PATTERNS = Path(__file__).with_name("known.txt")
_CHOICE = re.compile(r"\{([^{}]*,[^{}]*)\}")
_EXAMPLE = "e.g. "


class Entry(NamedTuple):
    reason: str
    patterns: list[str]


class Known:
    def __init__(self, text: str) -> None:
        self.entries: list[Entry] = []
        self.examples: dict[str, str] = {}
        """For each pattern, a line that it must match."""
        self.matches: Counter[str] = Counter()
        for line in text.splitlines():
            if line.strip().startswith(_EXAMPLE):
                self.examples[self.entries[-1].patterns[-1]] = line.strip().removeprefix(_EXAMPLE)
            elif line.startswith(" "):
                self.entries[-1].patterns.append(line.strip())
            elif line and not line.startswith("#"):
                self.entries.append(Entry(line, []))
        self._compiled = [
            (re.compile(_regex(pattern)), pattern)
            for entry in self.entries
            for pattern in entry.patterns
        ]

    def pattern_of(self, line: str) -> str | None:
        """Return the first pattern that explains a line."""
        return next((pattern for regex, pattern in self._compiled if regex.fullmatch(line)), None)

    def count(self, line: str) -> bool:
        """Count a line for the report; return False if no pattern explains it."""
        pattern = self.pattern_of(line)
        if pattern is not None:
            self.matches[pattern] += 1
        return pattern is not None

    def report(self, *, unused: bool = False) -> list[str]:
        """Return lines that say how often each pattern has matched, below its reason."""
        lines: list[str] = []
        for entry in self.entries:
            if shown := [each for each in entry.patterns if unused or self.matches[each]]:
                lines.append(f"known: {entry.reason} ...")
                lines += [f"{self.matches[each]:7} {each}" for each in shown]
        return lines

    def patterns_without_example(self) -> list[str]:
        """Return the patterns whose example is missing, does not match, or matches an earlier
        one.
        """
        return [
            pattern
            for _, pattern in self._compiled
            if self.pattern_of(self.examples.get(pattern, "")) != pattern
        ]


def _regex(pattern: str) -> str:
    """Translate a pattern. Braces without a comma between them, as in JSON, are themselves."""
    choices: dict[str, str] = {}
    # The innermost first; a character of private use stands for it.
    while found := _CHOICE.search(pattern):
        mark = chr(0xE000 + len(choices))
        choices[mark] = (
            "(?:" + "|".join(_plain(each, choices) for each in found[1].split(",")) + ")"
        )
        pattern = pattern[: found.start()] + mark + pattern[found.end() :]
    return _plain(pattern, choices)


def _plain(text: str, choices: dict[str, str]) -> str:
    return "".join(".*" if each == "*" else choices.get(each) or re.escape(each) for each in text)
