"""The folder that a lab's user puts on the PATH: a kubectl that fits the server, and
`kubectl why`.
"""

import sys
from collections.abc import Callable
from pathlib import Path

from lablib import kubectl
from lablib.errors import LabError
from lablib.layout import Layout


def provide(layout: Layout, warn: Callable[[str], None]) -> Path:
    """Fill the folder if need be, and return it. Without Debian 13's kubectl, `warn` is told.

    Raises:
        LabError: there is no kubectl at all.
    """
    folder = layout.data / "bin"
    folder.mkdir(exist_ok=True)
    _link(folder / "kubectl-why", Path(sys.executable).with_name("kubectl-why"))
    if not (folder / "kubectl").exists():
        try:
            program = kubectl.current_build()
        except LabError as failed:
            program = kubectl.debian_build()
            warn(
                "the lab's kubectl is 1.20, which is too old for commands such as 'create "
                "cronjob'; the next 'scripts/lab up' tries again to fetch Debian 13's: "
                f"{failed.what}"
            )
        _link(folder / "kubectl", program)
    return folder


def _link(name: Path, target: Path) -> None:
    if not name.is_symlink():
        name.symlink_to(target)
