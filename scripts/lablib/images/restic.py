"""A stand-in for restic's own image, with the static restic that `scripts/programs` installs.

That image is Alpine with /usr/bin/restic, ssh, jq and busybox. So this one has no bash either.
"""

from pathlib import Path
from typing import Final

from lablib import programs
from lablib.images.recipes import PATH, Recipe
from lablib.images.rootfs import Rootfs


def program(name: str = "restic") -> Path:
    """Return conda-forge's `restic` or `rclone`; the first call installs them.

    Raises:
        LabError: they cannot be installed.
    """
    return programs.ensure("restic", name)


def _finish(tree: Rootfs) -> None:
    tree.file("usr/bin/restic", program().read_bytes(), 0o755)
    tree.file("usr/bin/.wh.bash", "")  # a whiteout: it hides the base layer's file
    tree.link("usr/bin/sh", "busybox")


RECIPE: Final = Recipe(
    repository="restic/restic",
    packages=("jq", "openssh-client"),
    version_of="",
    finish=_finish,
    config={"Entrypoint": ["/usr/bin/restic"], "Env": [PATH]},
    tags=("0.18.1",),
)
