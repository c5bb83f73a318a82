"""`scripts/vm box`: the machines' disk as a box for Vagrant's libvirt provider."""

import os
import shutil
from pathlib import Path
from typing import Final

from lablib import state
from lablib.steps import Steps
from vmlib import image
from vmlib.image import ROOT
from vmlib.layout import IMAGES

FILE: Final = ROOT / "out/libvirt.box"
"""Where the Vagrantfile looks for it."""

_SCRIPT: Final = "scripts/vmlib/box.sh"
_SOURCES: Final = (_SCRIPT, "scripts/vagrant/account.sh")


def cached(steps: Steps) -> Path:
    """Return the box that fits this project; made if need be.

    Raises:
        LabError: it cannot be made; the end of its log is in the details.
    """
    disk = image.cached(steps) / "disk.raw"
    key = image.digest([image.disk_key().encode(), *((ROOT / f).read_bytes() for f in _SOURCES)])
    found = IMAGES / f"box-{key}"

    def build(new: Path) -> None:
        image.script(IMAGES / "build.log", disk, new, IMAGES / "debs", file=_SCRIPT)

    with state.exclusive("machine-image"):
        if not found.exists():
            with steps.step("a box of that disk, with a boot loader and Vagrant's account"):
                image.make_whole(found, build)
        os.utime(found)
        image.prune(IMAGES, "box")
    return found / FILE.name


def hand_over(box: Path) -> None:
    """Copy the box to `FILE`, for the clone's owner, who runs Vagrant without root."""
    owner = ROOT.stat()
    new = FILE.with_suffix(".new")
    FILE.parent.mkdir(exist_ok=True)
    shutil.copy2(box, new)  # with its time, by which the Vagrantfile recognises a box
    for path in (FILE.parent, new):
        os.chown(path, owner.st_uid, owner.st_gid)
    new.replace(FILE)
