"""`--ingress`: the manifest of the ingress controller, in a master's directory `manifests`."""

import json
from dataclasses import dataclass
from importlib.metadata import version
from importlib.resources import files
from pathlib import Path
from typing import Annotated, Final

from wherry.machine.masters.lists import write_changed

REPOSITORY: Final = "wherry/ingress"
FILE_NAME: Final = "wherry-ingress.yaml"
_NOTHING: Final = """\
# `wherry up` runs without --ingress. This empty List has the controller's objects deleted.
{apiVersion: v1, kind: List, items: []}
"""


def default_image() -> str:
    """Return a name that no public registry can answer for: the pod may read all Secrets."""
    return f"localhost/{REPOSITORY}:{version('wherry')}"


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressFlags:
    """Whether the cluster has the ingress controller."""

    ingress: Annotated[bool, "Run the controller for Ingress and Gateway API; on every master."] = (
        False
    )
    ingress_image: Annotated[str, "Its image.  [default: that of 'scripts/lab ingress-image']"] = ""

    def write_manifest(self, directory: Path) -> None:
        """Write the manifest; without --ingress, list no objects in that of an earlier start."""
        path = directory / FILE_NAME
        if self.ingress:
            text = (files("wherry.addons.ingress") / "manifests/controller.yaml").read_text()
            image = json.dumps(self.ingress_image or default_image())
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_changed(path, text.replace("$image", image).encode())
        elif path.exists():
            write_changed(path, _NOTHING.encode())
