"""What the manual teaches is public, and what the last release's manual taught still exists."""

import re

import click

from support import ROOT, released
from wherry.cli.main import wherry

UPGRADE_STEPS = (ROOT / "CHANGELOG.md").read_text().split("\n### ")[1]
"""The first "Before you upgrade"."""


def public_names() -> set[tuple[str, str]]:
    page = (ROOT / "docs/public-interface.md").read_text()
    rows = re.findall(r"(?m)^\| `(wherry\.[\w.]+)` \| (.*?) \|", page)
    return {(module, name) for module, cell in rows for name in re.findall(r"`(\w+)`", cell)}


def imported_names(text: str) -> set[tuple[str, str]]:
    statement = r"from (wherry\.(?!wire|addons)\S*) import (\([^)]*\)|[\w, ]+)"
    return {
        (module, name)
        for module, names in re.findall(statement, text)
        for name in re.findall(r"\w+", re.sub(r" as \w+", "", names))
    }


def exists(module: str, name: str) -> bool:
    return hasattr(__import__(module, fromlist=[name]), name)


def test_manual_and_examples_import_only_public_names_and_those_exist():
    files = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("examples/**/*.py")]
    taught = imported_names("\n".join(file.read_text() for file in files))
    assert len(taught) > 10
    assert taught - public_names() == set()
    assert [each for each in public_names() if not exists(*each)] == []


def test_names_in_the_last_manual_exist_or_have_an_upgrade_step():
    texts = released.texts(released.LAST, "README.md", "docs/*.md", "examples")
    taught = imported_names("\n".join(texts.values()))
    assert len(taught) > 10
    assert [each for each in taught if not exists(*each) and each[1] not in UPGRADE_STEPS] == []


def flags_of(words: list[str]) -> set[str] | None:
    """Return None for a command that is gone, and has its step in the changelog."""
    command = wherry
    for word in words:
        command = command.get_command(click.Context(command), word)
        if command is None:
            assert f"`wherry {' '.join(words)}`" in UPGRADE_STEPS
            return None
    return {flag for param in command.params for flag in param.opts + param.secondary_opts}


def test_flags_of_the_last_release_exist_or_have_an_upgrade_step():
    (page,) = released.texts(released.LAST, "docs/flags.md").values()
    sections = re.findall(r"(?m)^## wherry (.+)\n((?:(?!## ).*\n)*)", page)
    assert len(sections) > 30
    for words, text in sections:
        first_cells = " ".join(re.findall(r"(?m)^\| `(-[^`]*)`", text))
        flags = set(re.findall(r"(?<!\S)--?[a-zA-Z][\w-]*", first_cells))
        present = flags_of(words.split())
        for gone in () if present is None else flags - present:
            assert f"`wherry {words} {gone}`" in UPGRADE_STEPS


def test_resources_and_grpc_methods_of_the_last_release_exist():
    """Other tests compare the list of resources with discovery, and the `.proto` with the stubs."""
    for file, parse in [
        ("tests/support/objects/api_resources.txt", statements),
        ("proto/wherry/wire/v1/cluster.proto", declarations),
    ]:
        (old,) = released.texts(released.LAST, file).values()
        assert parse(old) - parse((ROOT / file).read_text()) == set()


def statements(text: str) -> set[tuple[str, ...]]:
    return {tuple(line.partition("//")[0].split()) for line in text.splitlines()}


def declarations(proto: str) -> set[tuple[str, ...]]:
    """Return each method, field and value with the blocks around it, whatever the line breaks."""
    found = set()
    blocks = []
    for text, end in re.findall(r"([^{};]*)([{};])", re.sub("//.*", "", proto)):
        if end == "{":
            blocks.append(" ".join(text.split()))
        elif end == "}":
            blocks.pop()
        else:
            found.add((*blocks, *text.split()))
    return found
