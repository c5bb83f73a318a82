"""The programs that `scripts/programs` installs from conda-forge."""

import os
from pathlib import Path
from typing import Final

from lablib.shell import run

_SCRIPT: Final = Path(__file__).parents[1] / "programs"


def installed(folder: str, name: str) -> Path:
    """Return where `scripts/programs` puts a program."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return cache / "wherry" / folder / "bin" / name


def ensure(folder: str, name: str, *flags: str) -> Path:
    """Return a program; if it is missing, first run `scripts/programs FLAGS`.

    Raises:
        LabError: it cannot be installed.
    """
    path = installed(folder, name)
    if not path.exists():
        run([str(_SCRIPT), *flags], timeout_s=900, advice="install micromamba")
    return path
