"""The image of the ingress controller.

It has Debian's HAProxy and Python, the controller from this checkout, and the locked Python
packages from `.venv`.
"""

import hashlib
import sys
from collections.abc import Iterator
from importlib import metadata, resources
from pathlib import Path
from typing import Final

from lablib.errors import LabError
from lablib.images.recipes import PATH, Recipe
from lablib.images.rootfs import Rootfs

PACKAGES: Final = ("api", "client", "control", "http", "addons.ingress", "pki", "process", "system")
DISTRIBUTIONS: Final = (
    "cffi",
    "click",
    "cryptography",
    "httptools",
    "msgspec",
    "orjson",
    "prometheus-client",
    "PyYAML",
    "typing-extensions",
    "uvloop",
)
_SITE: Final = "usr/lib/python3/dist-packages"


def python_files() -> Iterator[tuple[str, Path]]:
    """Each file by its path below site-packages, and where it is on this machine."""
    for package in PACKAGES:
        root = Path(str(resources.files(f"wherry.{package}")))
        for path in sorted(root.rglob("*")):
            if path.suffix in (".py", ".yaml"):
                yield f"wherry/{package.replace('.', '/')}/{path.relative_to(root)}", path
    for name in DISTRIBUTIONS:
        for file in metadata.files(name) or ():
            if file.parts[0] != ".." and file.suffix not in (".pyc", ".c", ".cpp"):
                yield str(file), Path(file.locate())


def content() -> bytes:
    """A digest of what the image takes from this machine."""
    digest = hashlib.sha256()
    for name, path in python_files():
        digest.update(name.encode() + path.read_bytes())
    return digest.digest()


def _finish(tree: Rootfs) -> None:
    if sys.version_info[:2] != (3, 11):
        raise LabError(
            "the image's Python 3.11 cannot load the packages of .venv",
            "make .venv with Python 3.11",
        )
    for name, path in python_files():
        tree.file(f"{_SITE}/{name}", path.read_bytes())
    tree.directory("run/ingress")


RECIPE: Final = Recipe(
    repository="wherry/ingress",
    packages=("haproxy", "libpython3.11-stdlib", "python3.11-minimal"),
    version_of="",
    finish=_finish,
    config={
        "Entrypoint": ["python3.11", "-m", "wherry.addons.ingress"],
        "Env": [PATH, "LANG=C.UTF-8"],
        "User": "65534:65534",
    },
    tags=(metadata.version("wherry"),),
)
