"""A checkout, its wheel and the wheel of its source archive know their revision and their locks."""

import json
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from support.released import ROOT

pytestmark = pytest.mark.integration
MODULE = "proto/wherry/system/release.py"


def run(directory: Path, *command: str | Path) -> str:
    return subprocess.check_output(command, cwd=directory, text=True, timeout=120).strip()


def built(tree: Path, target: str) -> Path:
    run(tree, sys.executable, "-m", "hatchling", "build", "-t", target, "-d", tree.parent / target)
    return next((tree.parent / target).iterdir())


def in_wheel(tree: Path) -> dict:
    with zipfile.ZipFile(built(tree, "wheel")) as wheel:
        return json.loads(wheel.read("wherry/system/release.json"))


def test_builds_have_the_revision_and_the_tested_versions(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    shutil.copytree(ROOT / "requirements", tree / "requirements")
    for name in ("pyproject.toml", "scripts/hatch_build.py", "README.md", MODULE):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tree / name)
    assert in_wheel(tree)["revision"] == ""

    run(tree, "git", "init", "--quiet")
    run(tree, "git", "add", ".")
    run(tree, "git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "a")
    commit = run(tree, "git", "rev-parse", "HEAD")[:8]
    found = in_wheel(tree)
    assert found["revision"] == commit
    assert {"grpcio", "nicegui"} <= found["tested"].keys()
    tested_with = (ROOT / "requirements/dev.lock").read_text().split()
    assert [
        n for n, version in found["tested"].items() if f"{n}=={version}" not in tested_with
    ] == []
    assert run(tree, "git", "status", "--porcelain") == ""

    (tree / "README.md").write_text("changed")
    run(tmp_path, "tar", "-xf", built(tree, "sdist"))
    assert in_wheel(next(tmp_path.glob("wherry-*"))) == found | {"revision": f"{commit}-dirty"}


def test_wherry_version_prints_the_revision_of_its_checkout() -> None:
    commit = run(ROOT, "git", "-c", f"safe.directory={ROOT}", "rev-parse", "HEAD")[:8]
    assert f" ({commit}" in run(Path("/"), sys.executable, "-m", "wherry.cli", "version")
