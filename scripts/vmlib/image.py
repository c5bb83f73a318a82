"""The machines' disk, made from Debian packages and kept in a cache.

It is made in two steps (image.sh). The tree is Debian with what every node needs, named by the list
of packages; it takes minutes. The disk adds the Python environment, named by the lock files; it
takes one minute. The project's own source is in neither: each `up` copies it, so that a changed
line does not cost an image.
"""

import hashlib
import os
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from lablib import state
from lablib.steps import Steps
from vmlib.layout import IMAGES
from vmlib.programs import run_logged

ROOT: Final = Path(__file__).parents[2]
KEPT: Final = 2

_SCRIPT: Final = "scripts/vmlib/image.sh"
_DISK: Final = (
    "scripts/env",
    "requirements/runtime.lock",
    "requirements/dev.lock",
    "requirements/installer.lock",
)
_BUILD_S: Final = 3600


def bare_key(root: Path = ROOT) -> str:
    """Names a tree with nothing of Wherry: image.sh alone decides it."""
    return digest([(root / _SCRIPT).read_bytes()])


def tree_key(root: Path = ROOT) -> str:
    """Names a tree by what decides it: image.sh, and the lists of packages that a node has."""
    packages = (root / "scripts/packages").read_text().splitlines()
    lists = [line for line in packages if line.startswith(("base=", "node="))]
    return digest([(root / _SCRIPT).read_bytes(), "\n".join(lists).encode()])


def disk_key(root: Path = ROOT) -> str:
    """Names a disk: its tree, and what decides the Python environment (as scripts/env sees it)."""
    package = (root / "pyproject.toml").read_text().partition("[tool.ruff")[0]
    files = [(root / name).read_bytes() for name in _DISK]
    return digest([tree_key(root).encode(), package.encode(), *files])


def digest(parts: Iterable[bytes]) -> str:
    """A short name for these contents."""
    found = hashlib.sha256()
    for part in parts:
        found.update(part + b"\0")
    return found.hexdigest()[:16]


def cached(steps: Steps, cache: Path = IMAGES) -> Path:
    """The directory of the image that fits this project; made if need be.

    Raises:
        LabError: it cannot be made; the end of its log is in the details.
    """
    debs = cache / "debs"
    log = cache / "build.log"
    with state.exclusive("machine-image"):
        disk = cache / f"disk-{disk_key()}"
        if not disk.exists():
            tree = cache / f"tree-{tree_key()}"
            if not tree.exists():
                with steps.step("Debian for the machines, from packages (minutes, once)"):
                    make_whole(tree, lambda new: script(log, "tree", new, debs))
            with steps.step("the machines' disk with the Python environment (once for each lock)"):
                make_whole(disk, lambda new: script(log, "disk", tree, new, ROOT))
        os.utime(disk)
        prune(cache, "tree", "disk")
    return disk


def take(image: Path, directory: Path) -> None:
    """Give a set of machines an image of its own: the cache may forget it meanwhile."""
    directory.mkdir(parents=True)
    for file in image.iterdir():
        try:
            (directory / file.name).hardlink_to(file)
        except OSError:  # the cache is on another file system
            shutil.copy2(file, directory)


def make_whole(target: Path, build: Callable[[Path], None]) -> None:
    """Build beside the target: what was interrupted is never taken for whole."""
    new = target.with_suffix(".new")
    shutil.rmtree(new, ignore_errors=True)
    new.mkdir(parents=True)
    build(new)
    new.rename(target)


def script(log: Path, *arguments: str | Path, file: str = _SCRIPT) -> None:
    """Run image.sh or `file` in a mount namespace of its own: what it mounts goes with it."""
    command = ["unshare", "--mount", "--propagation=private", "--", "bash", str(ROOT / file)]
    run_logged([*command, *map(str, arguments)], log, timeout_s=_BUILD_S)


def prune(cache: Path, *kinds: str) -> None:
    """Keep only the newest directories of each kind."""
    for kind in kinds:
        whole = (path for path in cache.glob(f"{kind}-*") if not path.suffix)
        found = sorted(whole, key=lambda path: path.stat().st_mtime)
        for old in found[:-KEPT]:
            shutil.rmtree(old)
