"""A stand-in for `registry.k8s.io/kubectl`, from which `wherry install` takes the program.

It has the tag that the installer asks for, and holds Debian 13's build.
"""

import shutil
from pathlib import Path

from lablib import state
from lablib.images import build, oci
from lablib.images.rootfs import Rootfs
from lablib.kubectl import current_build
from lablib.layout import CACHE
from wherry.machine.kubectl.fit import REPOSITORY, TAG


def layout() -> Path:
    """The image's OCI layout; made once.

    Raises:
        LabError: the package cannot be fetched.
    """
    program = current_build()
    kept = CACHE / "images" / REPOSITORY / TAG
    with state.exclusive("images"):
        if not kept.exists():
            tree = Rootfs()
            tree.file("bin/kubectl", program.read_bytes(), 0o755)
            image = oci.Image([oci.Layer.of(tree.pack())], {"Entrypoint": ["/bin/kubectl"]})
            shutil.rmtree(kept.parent, ignore_errors=True)
            build.write_layout(kept.with_name("new"), {TAG: image})
            kept.with_name("new").rename(kept)
    return kept
