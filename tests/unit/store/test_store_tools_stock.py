"""PySyncObj's private names: every one that is used is checked when the store starts."""

import ast
import socket
from pathlib import Path

from pysyncobj.syncobj import SyncObj

from wherry.store import raft
from wherry.store.raft import syncobj

PREFIX = "_SyncObj__"


def used() -> set[str]:
    """Every private name of PySyncObj's in our code, as attribute, definition or annotation."""
    names: set[str] = set()
    for path in Path(next(iter(raft.__path__))).glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Attribute):
                name = node.attr
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                name = node.name
            elif isinstance(node, ast.Name):
                name = node.id
            else:
                continue
            if name.startswith(PREFIX):
                names.add(name.removeprefix(PREFIX))
    return names


def test_every_private_name_that_is_used_is_checked_at_start() -> None:
    names = used()
    assert len(names) > 15
    checked = {*syncobj._PRIVATE_METHODS, *syncobj._PRIVATE_FIELDS}
    assert names - checked == set(), "add it to the lists in raft/syncobj.py"


def test_checked_private_pysyncobj_methods_exist() -> None:
    syncobj._check_audited_version()
    methods = [f"{PREFIX}{name}" for name in syncobj._PRIVATE_METHODS]
    assert all(callable(getattr(SyncObj, name)) for name in methods)


def test_importing_pysyncobj_does_not_break_inet_ntop() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes((10, 0, 0, 1))) == "10.0.0.1"
