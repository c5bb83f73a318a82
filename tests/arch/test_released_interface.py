"""The public names, flags and routes of the last release are all still there."""

import ast
import importlib
import re
from collections.abc import Iterator

import click

from support import released
from wherry.cli.main import wherry


def public_names(body: list[ast.stmt]) -> Iterator[list[str]]:
    """Yield each constant, function, class and method as a path of attributes."""
    for node in body:
        match node:
            case ast.ClassDef(name) if name[0] != "_":
                yield [name]
                functions = (ast.FunctionDef, ast.AsyncFunctionDef)
                methods = [each for each in node.body if isinstance(each, functions)]
                yield from ([name, *method] for method in public_names(methods))
            case (
                ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.Assign([ast.Name(name)])
                | ast.AnnAssign(ast.Name(name))
            ) if name[0] != "_":
                yield [name]


def test_public_names():
    folders = [f"proto/wherry/{name}" for name in ("api", "client", "wire")]
    found = {}
    for path, text in released.texts(released.LAST, *folders).items():
        if path.endswith(".py"):
            module = path.removeprefix("proto/").removesuffix(".py").removesuffix("/__init__")
            for name in public_names(ast.parse(text).body):
                value = importlib.import_module(module.replace("/", "."))
                for part in name:
                    value = getattr(value, part, released)
                found[f"{path}: {'.'.join(name)}"] = value is not released
    assert len(found) > 500
    assert [name for name, there in found.items() if not there] == []


def test_flags():
    (page,) = released.texts(released.LAST, "docs/flags.md").values()
    sections = re.findall(r"^## wherry (.+)\n((?:(?!## ).*\n)*)", page, re.MULTILINE)
    assert len(sections) > 30
    for words, text in sections:
        command = wherry
        for word in words.split():
            command = command.get_command(click.Context(command), word)
        flags = {flag for param in command.params for flag in param.opts + param.secondary_opts}
        first_cells = " ".join(re.findall(r"^\| `(-[^`]*)`", text, re.MULTILINE))
        assert set(re.findall(r"(?<!\S)--?[a-zA-Z][\w-]*", first_cells)) <= flags, words


def test_routes():
    """Other tests compare the list of resources with discovery, and the `.proto` with the stubs."""
    proto = "proto/wherry/wire/v1/cluster.proto"
    for then, now in [
        ("tests/support/api_resources.txt", "tests/support/objects/api_resources.txt"),
        (proto, proto),
    ]:
        (old,) = released.texts(released.LAST, then).values()
        assert statements(old) <= statements((released.ROOT / now).read_text())


def statements(text: str) -> set[tuple[str, ...]]:
    return {tuple(line.partition("//")[0].split()) for line in text.splitlines()}
