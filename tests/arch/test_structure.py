"""Rules about the source tree that no linter has."""

import ast
import re
import tomllib
from collections import Counter
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

from source_roots import SOURCE_ROOTS
from support import ROOT

SOURCES = sorted(
    p
    for r in SOURCE_ROOTS
    for p in (ROOT / r).rglob("*.py")
    if "wire" not in p.relative_to(ROOT).parts
)
Function = ast.FunctionDef | ast.AsyncFunctionDef

TASKS_WITHOUT_GROUP = {
    "process._supervise": "the root task of a process, which a signal cancels; awaited at once",
    "testing.main": "the root task of a cluster, which is forked between two runs of its loop",
    "process._supervise_child": "waits for an Event and cannot fail; cancelled in `finally`",
    "process._wait_for_exit": (
        "the child's exit is awaited after a cancellation too, which a group forbids"
    ),
    "process._wait_first_completed": (
        "a wait that cannot fail, raced with a task; cancelled in `finally`"
    ),
    "store.next_response": (
        "a cancelled read ends a gRPC stream, so it outlives the call; `close` ends it"
    ),
    "agent.around_sandbox_creation": (
        "a group would wrap the errors of the caller's block; awaited in `finally`"
    ),
    "agent.run": "gRPC cannot stop a server whose start was cancelled; awaited in `finally`",
}
"""PACKAGE.FUNCTION that may start a task outside a `TaskGroup`, with the reason."""


def trees_with(pattern: str) -> dict[Path, ast.Module]:
    """Parse the modules in whose text the pattern is found."""
    texts = {path: path.read_text() for path in SOURCES}
    return {path: ast.parse(text) for path, text in texts.items() if re.search(pattern, text)}


def test_wherry_is_a_namespace_split_over_the_source_roots() -> None:
    """An `__init__.py` in one root would hide the packages of the others."""
    assert [r for r in SOURCE_ROOTS if (ROOT / r / "wherry" / "__init__.py").exists()] == []


def test_every_list_of_source_roots_in_pyproject_is_complete() -> None:
    tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]
    targets = tools["hatch"]["build"]["targets"]
    lists = [
        targets["wheel"]["only-include"],
        targets["wheel"]["sources"],
        targets["sdist"]["include"],
        tools["mypy"]["mypy_path"].split(":"),
        tools["mypy"]["files"],
        tools["pytest"]["ini_options"]["pythonpath"],
    ]
    assert set(SOURCE_ROOTS) == {package.parent.name for package in ROOT.glob("[a-z]*/wherry")}
    for paths in lists:
        assert set(SOURCE_ROOTS) <= {Path(path).name for path in paths}, paths


def test_the_import_contract_of_tools_names_all_its_packages() -> None:
    tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]
    (contract,) = (each for each in tools["importlinter"]["contracts"] if each["id"] == "tools")
    packages = sorted(f"wherry.{p.parent.name}" for p in ROOT.glob("tools/wherry/*/__init__.py"))
    assert contract["protected_modules"] == contract["allowed_importers"] == packages


def test_no_package_has_more_than_25_modules() -> None:
    """A topic gets a folder. Only the catalogue of kinds is a flat list."""
    modules = Counter(p.parent.relative_to(ROOT) for p in SOURCES if p.name != "__init__.py")
    del modules[Path("master/wherry/kinds")]
    assert {str(package): count for package, count in modules.items() if count > 25} == {}


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Imports inside functions count too. `prepare` raises an error that names the circle."""
    texts = {
        ".".join(p.relative_to(ROOT).with_suffix("").parts[1:]).removesuffix(
            ".__init__"
        ): p.read_text()
        for p in SOURCES
    }
    modules: TopologicalSorter[str] = TopologicalSorter()
    for module, text in texts.items():
        for source, names in re.findall(r"(?m)^ *from (wherry\S*) import (\([^)]*|.*)", text):
            for name in re.findall(r"\w+", re.sub(r"#.*| as \w+", "", names)):
                modules.add(module, f"{source}.{name}" if f"{source}.{name}" in texts else source)
    modules.prepare()


def bare_tasks(node: ast.AST, function: str = "") -> Iterator[str]:
    """Yield the name of the enclosing function for each task that is started outside a group."""
    if isinstance(node, ast.Call) and re.fullmatch(
        r"(.*\.)?ensure_future|(asyncio\.|.*loop(\(\))?\.)?create_task|asyncio\.Task",
        ast.unparse(node.func),
    ):
        yield function
    for child in ast.iter_child_nodes(node):
        yield from bare_tasks(child, node.name if isinstance(node, Function) else function)


def test_checker_detects_each_way_to_start_a_task_outside_a_task_group() -> None:
    bare = "asyncio.ensure_future ensure_future asyncio.create_task create_task asyncio.Task"
    bare += " loop.create_task self._loop.create_task asyncio.get_running_loop().create_task"
    for call in bare.split():
        assert list(bare_tasks(ast.parse(f"def f(): {call}(x)"))) == ["f"], call
    assert list(bare_tasks(ast.parse("def f(): tasks.create_task(x)"))) == []


def test_no_asyncio_task_is_started_outside_a_task_group() -> None:
    """Every task belongs to a `TaskGroup`, which waits for the task and raises its error."""
    found = Counter(
        f"{path.relative_to(ROOT).parts[2]}.{function}"
        for path, tree in trees_with("ensure_future|create_task|Task[(]").items()
        for function in bare_tasks(tree)
    )
    # And the child's probe.
    assert found == Counter([*TASKS_WITHOUT_GROUP, "process._wait_for_exit"])


def test_nothing_is_raised_in_except_star() -> None:
    """Python before 3.11.4, Debian 12's among them, would wrap the exception in a group."""
    found = [
        f"{path}:{raised.lineno}"
        for path, tree in trees_with("except[*]").items()
        for node in ast.walk(tree)
        if isinstance(node, ast.TryStar)
        for handler in node.handlers
        for raised in ast.walk(handler)
        if isinstance(raised, ast.Raise) and raised.exc is not None
    ]
    assert found == []


def test_no_grpc_channel_retries_by_itself() -> None:
    """`NO_RETRIES` has the reason."""
    texts = {path: path.read_text() for path in SOURCES}
    opening = {path: text for path, text in texts.items() if "secure_channel(" in text}
    assert opening
    used = r'(?m)^ +(?!from).*(NO_RETRIES|"grpc.enable_retries", 0)'
    assert [path for path, text in opening.items() if not re.search(used, text)] == []


def test_files_that_docstrings_and_comments_name_exist() -> None:
    """A name in backquotes may leave out the first folders: `raft/protocol/log_matching.py`."""
    folders = (*SOURCE_ROOTS, "scripts", "tests", "examples")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    known = {"/".join(p.parts[n:]) for p in files for n in range(len(ROOT.parts), len(p.parts))}
    dead = [
        f"{path.relative_to(ROOT)}: {name}"
        for path in files
        for name in re.findall(r"`([a-z0-9_/]+\.py)`", path.read_text())
        if name not in known
    ]
    assert dead == []


def test_pysyncobj_is_imported_in_one_place() -> None:
    """What we override of it, and its traps, stay behind one adapter."""
    importing = [
        p.relative_to(ROOT).as_posix()
        for p in SOURCES
        if re.search(r"^\s*(import|from) pysyncobj", p.read_text(), re.MULTILINE)
    ]
    assert importing
    assert all("wherry/store/raft/" in p for p in importing), importing


OWN_TLS_CONTEXTS = {
    "pki/server_trust.py": "decides whom clients trust",
    "pki/tls.py": "between Wherry's own processes, with the cluster's CA",
    "machine/recovery/volume_restore.py": (
        "asks whether a node of this cluster is up, and sends nothing"
    ),
    "machine/certificates/validity_watch.py": "reads the certificates that this machine serves",
    "alerts/destinations.py": "calls a public service, for which no bundle can be given",
}


def test_tls_clients_get_their_context_from_one_module() -> None:
    """OpenSSL's verdict on an owner's certificate is not Go's (ADR 167)."""
    builds = re.compile(
        r"SSLContext\((?!ssl\.PROTOCOL_TLS_SERVER)|create_(default|unverified|stdlib)_context"
        r"|CERT_NONE|\bssl=True|HTTPSConnection|urlopen\(|ssl(object|socket)_class"
    )
    found = [p.relative_to(ROOT) for p in SOURCES if builds.search(p.read_text())]
    assert {"/".join(path.parts[2:]) for path in found} == set(OWN_TLS_CONTEXTS)


def test_no_source_file_imports_pickle() -> None:
    """Whoever unpickles bytes from a socket gives a shell away."""
    guilty = [p for p in SOURCES if re.search(r"^\s*(import|from) pickle", p.read_text(), re.M)]
    assert guilty == []
