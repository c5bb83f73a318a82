"""`scripts/env` on a machine that has never installed a package."""

import os
import subprocess
from pathlib import Path

import pytest

from support import ROOT

BUILT_FROM = (
    "scripts/env",
    "scripts/hatch_build.py",
    "pyproject.toml",
    "README.md",
    "requirements",
    *("proto", "master", "node", "overlay"),
)


def checkout(directory: Path) -> Path:
    """Copy what the environment is made from, without what this checkout has installed."""
    files = subprocess.run(
        ["git", "ls-files", "-z", *BUILT_FROM], cwd=ROOT, check=True, capture_output=True, text=True
    ).stdout
    directory.mkdir()
    subprocess.run(
        ["tar", "--create", "--null", "--files-from=-", "--file", directory / "tree.tar"],
        cwd=ROOT,
        check=True,
        input=files,
        text=True,
    )
    subprocess.run(["tar", "--extract", "--file", "tree.tar"], cwd=directory, check=True)
    return directory


@pytest.mark.parametrize("installer", ["uv", pytest.param("pip", marks=pytest.mark.release)])
def test_the_runtime_lock_installs_from_an_empty_cache(tmp_path, installer):
    tree = checkout(tmp_path / "tree")
    if installer == "pip":  # as where the index has no uv for this kind of machine
        (tree / "requirements" / "installer.lock").write_text("no-uv-here==1 --hash=sha256:00\n")
    caches = {
        "HOME": str(tmp_path),
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
        "PIP_CACHE_DIR": str(tmp_path / "pip"),
        "UV_CACHE_DIR": str(tmp_path / "uv"),
    }
    made = subprocess.run(
        [tree / "scripts" / "env", "runtime"],
        env=os.environ | caches,
        capture_output=True,
        text=True,
    )
    assert made.returncode == 0, made.stderr
    assert ("no uv here" in made.stderr) == (installer == "pip")
    answer = subprocess.run(
        [tree / ".venv" / "bin" / "wherry", "version"], check=True, capture_output=True, text=True
    )
    assert answer.stdout.startswith("wherry ")
    assert not list(tree.glob(".venv/lib/*/site-packages/rich")), "only the lab needs rich"
