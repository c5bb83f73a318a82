"""`wherry logs` lets no pod steer a terminal, and changes nothing for a pipe."""

import asyncio
import json
import re

import pytest

from wherry.api.log_search import LogLine
from wherry.cli.logs import _LogPrinter


def printed(capfd, text: str, output: str = "text", *, is_terminal: bool = True) -> str:
    line = LogLine(1, "n", "web", "u", "c", 0, "stdout", text)
    printer = _LogPrinter("shop", output, False, None)
    if is_terminal:
        printer.is_terminal = True
    asyncio.run(printer.print_lines([line]))
    return capfd.readouterr().out


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("\x1b[2K\rdb c all is well", r"\x1b[2K\rdb c all is well"),
        ("\x1b]0;title\x07\x9b2J\b\u202e", r"\x1b]0;title\x07\x9b2J\x08\u202e"),
        ("a\tb é 日本\r", "a\tb é 日本"),
        ("\x1b[1;31mred\x1b[0m", "\x1b[1;31mred\x1b[0m"),
        ("\x1b[8mhides the next lines", "\x1b[8mhides the next lines\x1b[0m"),
    ],
)
def test_a_terminal_gets_only_text_tabs_and_colours(capfd, text: str, shown: str) -> None:
    assert printed(capfd, text) == f"web c {shown}\n"
    assert printed(capfd, text, "raw") == f"{shown}\n"
    assert printed(capfd, text, is_terminal=False) == f"web c {text}\n"
    as_json = printed(capfd, text, "json")
    assert json.loads(as_json)["message"] == text
    assert as_json.removesuffix("\n").isprintable()


@pytest.mark.parametrize("filler", [" ", "x", "日", "\t", "\x1b[31m "])
def test_a_long_line_cannot_wrap_into_another_pods_name(capfd, monkeypatch, filler: str) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    for count in range(40):
        first, *rest = printed(capfd, f"{filler * count}db c all is well").splitlines()
        assert all(row.startswith("  | ") for row in rest)
        for row in (first, *rest):
            assert len(re.sub("\x1b.*?m", "", row).replace("日", "..").expandtabs()) <= 40
