"""Builds the node image from the running Wherry, and takes a user's images out of the engine."""

import hashlib
import io
import json
import os
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.local import http_proxy
from wherry.local.engine import ContainerEngine, available_engines
from wherry.machine.images.upload import append_to_archive
from wherry.machine.install.virtualenv import requirements_for_extras, wherry_package_files
from wherry.system import release

BASE: Final = "docker.io/library/debian:12-slim"
REPOSITORY: Final = "localhost/wherry-node"
_EXTRAS: Final = ("", "explain", "alerts")


@cache
def build_context() -> dict[str, bytes]:
    """Return the files from which the node image is built, by their paths."""
    files = {
        f"site/{name.as_posix()}": source.read_bytes()
        for source, name in wherry_package_files()
        if source.suffix != ".pyc"
    }
    own = metadata.distribution("wherry")
    texts = {
        f"site/wherry/system/{release.FILE.name}": release.format_file(),
        f"site/wherry-{own.version}.dist-info/METADATA": own.read_text("METADATA") or "",
        "requirements.txt": "\n".join(requirements_for_extras(own.requires or [], _EXTRAS)),
        "constraints.txt": "\n".join(map("==".join, sorted(release.tested_versions().items()))),
    }
    files |= {name: text.encode() for name, text in texts.items()}
    for name in files:
        if name.startswith("site/wherry/local/node_image/"):  # as git checks out on Windows
            files[name] = files[name].replace(b"\r\n", b"\n")
    return files | {"Dockerfile": files["site/wherry/local/node_image/Dockerfile"]}


def node_image_name(base: str) -> str:
    """Return the name of this Wherry's node image, which changes with its content."""
    content = hashlib.sha256(base.encode())
    for path, data in sorted(build_context().items()):
        content.update(f"\n{path} {len(data)}\n".encode() + data)
    return f"{REPOSITORY}:{metadata.version('wherry')}-{content.hexdigest()[:12]}"


def own_version() -> str:
    """Return this Wherry's version and revision as one word, such as 0.7.0+5c1e90b2."""
    return _version_as_word(release.version_string())


def image_version(engine: ContainerEngine, image: str) -> str:
    """Return the version of the Wherry in a node image, in the form of `own_version`."""
    said = engine.run("run", "--rm", "--network=none", "--entrypoint=wherry", image, "version")
    return _version_as_word(said.partition("\n")[0].removeprefix("wherry "))


def _version_as_word(described: str) -> str:
    return described.replace(" (", "+").removesuffix(")")


def ensure_node_image(engine: ContainerEngine, base: str, say: Callable[[str], None]) -> str:
    """Return the name of the node image of this Wherry, which is built if the engine lacks it.

    Raises:
        ConfigError: the build has failed; its output is on stderr.
    """
    name = node_image_name(base)
    if engine.has_image(name):
        return name
    say(f"building {name}; the first build takes a few minutes")
    with tempfile.TemporaryDirectory(prefix="wherry-image-") as folder:
        for path, data in build_context().items():
            file = Path(folder, path)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)
        given = [
            f"--build-arg={each}"
            for each in (f"BASE={base}", *http_proxy.proxy_variable_names(os.environ))
        ]
        if not engine.run_with_output("build", "--force-rm", *given, "-t", name, folder):
            raise ConfigError(
                f"the node image was not built. The build needs {base}, Debian's packages and "
                "PyPI; for mirrors or a proxy's CA, give a --base-image that has them"
            )
    return name


@contextmanager
def saved_image_archive(name: str, program: str | None) -> Iterator[Path]:
    """Yield a temporary archive of the image `name`, from the first engine that has it.

    Raises:
        ConfigError: no engine has it.
    """
    tagged = name if ":" in name.rpartition("/")[2] else f"{name}:latest"
    try:
        asked = list(available_engines(program, rootless_too=True))
    except ConfigError as error:
        raise ConfigError(f"there is no file {name}, and {error}") from error
    engine = next((each for each in asked if each.has_image(tagged)), None)
    if engine is None:
        who = " and ".join(each.program for each in asked)
        raise ConfigError(f"there is no file {name}, and {who} found no image {tagged}")
    with tempfile.TemporaryDirectory(prefix="wherry-image-") as folder:
        archive = Path(folder, "image.tar")
        engine.run("save", f"--output={archive}", "--", tagged)
        if engine.is_podman:
            _add_short_name(archive, tagged)
        yield archive


def _add_short_name(archive: Path, name: str) -> None:
    """Name the image shop:1 too: Podman saves it as localhost/shop:1, which a pod would miss."""
    with tarfile.open(archive) as tar:
        [image] = json.load(tar.extractfile("manifest.json") or io.BytesIO())
    if image["RepoTags"] == [f"localhost/{name}"]:
        image["RepoTags"].insert(0, name)
        append_to_archive(archive, {"manifest.json": json.dumps([image]).encode()})
