"""Runs `wherry stack` with Docker Compose's parser."""

import os
import shutil
import sys
from pathlib import Path

from support.programs import CONDA_FORGE, missing


def path_with_compose() -> str:
    """Return a PATH with `docker-compose` and `wherry`, or end the test."""
    path = os.pathsep.join([str(Path(sys.executable).parent), str(CONDA_FORGE), os.environ["PATH"]])
    if shutil.which("docker-compose", path=path) is None:
        missing("docker-compose", "run scripts/programs")
    return path


def write(directory: Path, files: dict[str, str]) -> None:
    """Write files by relative path."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
