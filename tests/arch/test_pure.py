"""The contract `pure` of import-linter (`scripts/pure.py`) finds modules, and what they may not
import.
"""

import grimp
import pytest
from importlinter.configuration import configure

import wherry
from pure import PureContract, is_pure, pure_modules


@pytest.mark.parametrize(
    ("docstring", "pure"),
    [
        ("Decides. Pure.", True),
        ("Decides.\n\nPure: objects in, objects out.", True),
        ("Writes what a pure function decided.", False),
        ("Purely technical.", False),
    ],
)
def test_docstring_marks_a_module_as_pure(docstring: str, pure: bool) -> None:
    assert is_pure(f'"""{docstring}"""\nPURE = "Pure."\n') is pure


def test_pure_modules_are_found_from_package_and_module_docstrings(tmp_path) -> None:
    for path, docstring in {
        "whole/__init__.py": "Rules. Pure.",
        "whole/part.py": "A rule. Pure.",
        "partly/__init__.py": "Rules and their driver.",
        "partly/rule.py": "A rule. Pure.",
        "partly/driver.py": "The driver.",
    }.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(f'"""{docstring}"""\n')
    assert pure_modules([tmp_path], "some") == ["some.partly.rule", "some.whole"]


def test_the_tree_has_pure_modules_in_every_part() -> None:
    parts = {name.split(".")[1] for name in pure_modules(wherry.__path__)}
    assert parts >= {"api", "apiserver", "scheduler", "controllers", "agent", "proxy", "dns"}


@pytest.mark.parametrize("importing", ["wherry.scheduler.core", "wherry.scheduler.driver"])
def test_a_pure_module_may_not_import_io_by_way_of_another(importing: str) -> None:
    configure()
    graph = grimp.ImportGraph()
    for module in pure_modules(wherry.__path__):
        graph.add_module(module)
    graph.add_import(importer=importing, imported="wherry.scheduler.binding.binder")
    graph.add_import(importer="wherry.scheduler.binding.binder", imported="asyncio")
    session = {"root_packages": ["wherry"], "include_external_packages": "true"}
    contract = PureContract("pure", session, {"forbidden_modules": ["asyncio"]})
    assert contract.check(graph, verbose=False).kept is (importing != "wherry.scheduler.core")
