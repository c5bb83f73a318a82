"""Flags that are the fields of a dataclass."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

import click
import pytest
from click.testing import CliRunner

from wherry.process.flags import FILE, Flag, with_flags


@dataclass(frozen=True, kw_only=True)
class Files:
    key: Annotated[Path, FILE, "A key."]
    log: Path | None = None


@dataclass(frozen=True, kw_only=True)
class Flags:
    files: Files
    node_name: Annotated[str, Flag("--name", metavar="NAME")] = "vm"
    dns: Annotated[tuple[str, ...], "An address."] = ("10.96.0.10",)
    backend: Literal["vxlan", "host-gw"] | None = None
    resync: Annotated[float, click.FloatRange(min=1), "Seconds."] = 30.0
    quiet: Annotated[bool, Flag("--quiet/--events")] = True
    hollow: bool = False
    every: Annotated[int, Flag(type=str, default="2m", callback=lambda _c, _p, text: len(text))]


def run(*arguments: str) -> tuple[str, Flags | None]:
    got = []

    @click.command(context_settings={"show_default": True})
    @with_flags
    def command(flags: Flags) -> None:
        got.append(flags)

    output = CliRunner().invoke(command, arguments).output
    return output, got[0] if got else None


def test_defaults_are_those_of_the_fields() -> None:
    assert run("--key", "k") == ("", Flags(files=Files(key=Path("k")), every=2))


def test_values_have_the_types_of_the_fields() -> None:
    given = "--key k --log l --name n --dns a --dns b --backend vxlan --resync 2 --events --hollow"
    assert run(*given.split(), "--every", "100") == (
        "",
        Flags(
            files=Files(key=Path("k"), log=Path("l")),
            node_name="n",
            dns=("a", "b"),
            backend="vxlan",
            resync=2.0,
            quiet=False,
            hollow=True,
            every=3,
        ),
    )


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ((), "Missing option '--key'"),
        (("--backend", "udp"), "'udp' is not one of 'vxlan', 'host-gw'"),
        (("--resync", "0"), "0.0 is not in the range x>=1"),
        (("--node-name", "n"), "No such option '--node-name'"),
    ],
)
def test_invalid_flag_values_are_rejected(arguments: tuple[str, ...], said: str) -> None:
    output, flags = run(*arguments)
    assert said in output
    assert flags is None


def test_help_lists_flags_in_field_order() -> None:
    lines = [line.split()[0] for line in run("--help")[0].splitlines() if line.startswith("  --")]
    names = ["key", "log", "name", "dns", "backend", "resync", "quiet", "hollow", "every", "help"]
    assert lines == [f"--{name}" for name in names]
