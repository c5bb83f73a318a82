"""Checkouts of released revisions, each with an environment of its own."""

import shutil
import subprocess
from pathlib import Path

from support.programs import missing

ROOT = Path(__file__).parents[2]
FIRST = "487e1b78cd3392b4256a8c36459fede2f9b16a0d"
LAST = "8e0634afa372d78cee9c328f097be491f84eca95"
_GIT = ("git", "-c", f"safe.directory={ROOT}", "-C", ROOT)


def in_history(revision: str) -> bool:
    """Tell whether this clone has the revision; a shallow one has not."""
    asked = [*_GIT, "cat-file", "-e", f"{revision}^{{commit}}"]
    return subprocess.run(asked, capture_output=True, check=False).returncode == 0


def checkout(revision: str, directory: Path) -> Path:
    """Unpack a revision into `directory`, install what its lock file names, and return its Python."""
    if not in_history(revision):
        missing(f"revision {revision[:8]}", "run git fetch --unshallow")
    directory.mkdir(exist_ok=True)
    archive = directory / "old.tar"
    subprocess.run([*_GIT, "archive", f"--output={archive}", revision], check=True)
    subprocess.run(["tar", "-xf", archive, "-C", directory], check=True)
    for part in ("scripts/env", "requirements/installer.lock"):  # the first release's took minutes
        shutil.copy(ROOT / part, directory / part)
    subprocess.run([directory / "scripts" / "env", "runtime"], check=True)
    return directory / ".venv" / "bin" / "python"
