"""Which long suite has passed on which code. The record lies outside the repository.

A result counts only for the exact code that it ran on: nearly every suite starts a cluster, so
any change can break it. Each result is a file of its own, which is replaced in one step. A run
may therefore be killed at any time, and runs of other revisions overwrite nothing.
"""

import hashlib
import json
import os
import shutil
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from testlib import changes

_KEPT_REVISIONS: Final = 20


@dataclass(frozen=True, slots=True)
class Run:
    """A suite's last run on a revision."""

    passed: bool
    wall_s: float
    verdict: str


def revision_of(root: Path) -> str:
    """Return the commit's name, followed by a digest of the uncommitted changes if there are
    any.
    """
    commit = changes.git(root, "rev-parse", "--short=8", "HEAD")
    changed = changes.since(root, "HEAD")
    if not changed:
        return commit
    digest = hashlib.sha256()
    for path in changed:
        digest.update(os.fsencode(path) + b"\0")
        if (root / path).is_file():
            digest.update(hashlib.sha256((root / path).read_bytes()).digest())
    return f"{commit}-dirty-{digest.hexdigest()[:8]}"


def folder(revision: str) -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state, "wherry", "suites", revision)


def save(revision: str, suite: str, run: Run) -> None:
    folder(revision).mkdir(parents=True, exist_ok=True)
    new = folder(revision) / f"{suite}.{os.getpid()}.new"
    new.write_text(json.dumps(asdict(run)))
    new.replace(folder(revision) / f"{suite}.json")
    by_age = sorted(folder(revision).parent.iterdir(), key=lambda each: each.stat().st_mtime)
    for old in by_age[:-_KEPT_REVISIONS]:
        shutil.rmtree(old, ignore_errors=True)


def load(revision: str, suite: str) -> Run | None:
    """Return the suite's last run, or None if there is no readable record of one."""
    try:
        return Run(**json.loads((folder(revision) / f"{suite}.json").read_text()))
    except (OSError, ValueError, TypeError):
        return None
