"""Tells a lab's directories from those of a real cluster.

Labs live in /var/lib/wherry/NAME, and /var/lib/wherry is also the default data directory of
`wherry up`. The name `store` leads to that cluster's store, and `agent` to its volumes.
"""

import re
from pathlib import Path
from typing import Final

from lablib.errors import LabError
from lablib.layout import DATA, RUN

RESERVED: Final = frozenset(
    {"agent", "apiservers", "backups", "containerd", "dns", "logs", "manifests"}
    | {"masters", "overlay", "pki", "proxy", "run", "snapshots", "store", "stores"}
)
"""Entries of a data directory; `wherry up` may make them after a lab has started."""
_MARKS: Final = ("agent-args", "log/master-1-store.log", "log/node-1-agent.log")
"""Files that only a lab has: the first that `up` writes, and logs, which older labs have too."""
_IN_RUN: Final = re.compile(r"lab\.new|registry|(master|node)-[0-9]+")


def check_new_name(lab: str) -> None:
    """Make sure that a new lab cannot share a directory with a real cluster.

    Raises:
        LabError: it could.
    """
    if lab in RESERVED:
        raise LabError(f"{DATA / lab} belongs to `wherry up`", "choose another --name")


def check_removable(lab: str, data: Path = DATA, run: Path = RUN) -> None:
    """Make sure that the directories of this name are missing, empty or a lab's.

    Raises:
        LabError: one is not.
    """
    recorded = (run / lab / "lab.json").exists()  # until the next reboot
    marked = any((data / lab / mark).exists() for mark in _MARKS)
    if _entries(data / lab) and not (marked or (recorded and lab not in RESERVED)):
        raise _foreign(data / lab)
    if not recorded and not all(map(_IN_RUN.fullmatch, _entries(run / lab))):
        raise _foreign(run / lab)


def _entries(path: Path) -> list[str]:
    if path.is_dir():
        return [entry.name for entry in path.iterdir()]
    return [path.name] if path.exists() else []


def _foreign(path: Path) -> LabError:
    return LabError(
        f"{path} is not a lab's directory, so nothing was removed",
        "choose another --name; if you are sure that nothing needs it, remove it yourself",
    )
