"""The known differences, read from the manual's page.

Under a heading, an entry is a list item with its reason, and below it one item for each pattern:

    * Go writes an absent list as null.
      * `Role {create,update}: object .rules: null <> nothing`

A pattern matches a whole line of `judge`. `*` is any text, `{a,b}` is one of these; all else is itself.
"""

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[2] / "docs" / "differences.md"
_PATTERN = re.compile(r" {2}\* `(.+)`")
_CHOICE = re.compile(r"\{([^{}]*,[^{}]*)\}")


class Entry(NamedTuple):
    heading: str
    reason: str
    patterns: list[str]


class Known:
    def __init__(self, text: str) -> None:
        self.entries: list[Entry] = []
        heading = reason = ""
        for line in text.splitlines():
            if line.startswith("#"):
                heading = line.lstrip("# ")
            elif line.startswith("* "):
                reason = line[2:]
            elif found := _PATTERN.fullmatch(line):
                if not self.entries or self.entries[-1].reason != reason:
                    self.entries.append(Entry(heading, reason, []))
                self.entries[-1].patterns.append(found[1])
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
