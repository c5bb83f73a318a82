"""The known differences, read from `known.txt`, whose first lines describe its format."""

import re
from pathlib import Path
from typing import NamedTuple

PATTERNS = Path(__file__).with_name("known.txt")
_CHOICE = re.compile(r"\{([^{}]*,[^{}]*)\}")


class Entry(NamedTuple):
    reason: str
    patterns: list[str]


class Known:
    def __init__(self, text: str) -> None:
        self.entries: list[Entry] = []
        for line in text.splitlines():
            if line.startswith(" "):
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


def _regex(pattern: str) -> str:
    """Translate a pattern. Braces without a comma between them, as in JSON, are themselves."""
    choices: dict[str, str] = {}
    while found := _CHOICE.search(
        pattern
    ):  # the innermost first; a character of private use stands for it
        mark = chr(0xE000 + len(choices))
        choices[mark] = (
            "(?:" + "|".join(_plain(each, choices) for each in found[1].split(",")) + ")"
        )
        pattern = pattern[: found.start()] + mark + pattern[found.end() :]
    return _plain(pattern, choices)


def _plain(text: str, choices: dict[str, str]) -> str:
    return "".join(".*" if each == "*" else choices.get(each) or re.escape(each) for each in text)
