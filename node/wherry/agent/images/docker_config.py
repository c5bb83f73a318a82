"""Picks the logins for an image's registry from a Docker configuration. Pure.

A login names a registry as `docker login` writes it: `registry.example.com`, with a scheme, a port,
a path (`https://index.docker.io/v1/`), or a pattern (`*.example.com`). A login matches an image if
every part of the host matches and its path is a prefix of the image's; the longest path goes first.
Source: the kubelet's `credentialprovider` package.
"""

import base64
import json
import logging
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Final

import msgspec

from wherry.agent.runtime.interface import ImageAuth

log = logging.getLogger(__name__)
HUB: Final = "docker.io"
_HUB_NAMES: Final = ("index.docker.io", "registry-1.docker.io", "registry.hub.docker.com")
_API_PATHS: Final = ("v1", "v2")


class Login(msgspec.Struct):
    """The credentials for one registry in a Docker config.json, as `docker login` writes them."""

    username: str = ""
    password: str = ""
    auth: str = ""
    identitytoken: str = ""


class _DockerConfig(msgspec.Struct):
    auths: dict[str, Login] = {}


def credentials_from_secret(data: Mapping[str, str], image: str) -> list[ImageAuth]:
    """Return the credentials for `image` from the `data` of an image pull Secret.

    The Secret is of type dockerconfigjson or dockercfg.
    """
    raw = data.get(".dockerconfigjson") or data.get(".dockercfg")
    old = ".dockerconfigjson" not in data
    return credentials_from_config(base64.b64decode(raw), image, old=old) if raw else []


def credentials_from_config(text: bytes, image: str, *, old: bool = False) -> list[ImageAuth]:
    """Return the credentials for `image` from a Docker config.json; [] if it is invalid.

    With `old`, `text` has the legacy .dockercfg format.
    """
    try:
        content = json.loads(text)  # which, unlike msgspec, takes a byte-order mark
        return matching_credentials(
            msgspec.convert({"auths": content} if old else content, _DockerConfig).auths, image
        )
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        log.warning("a Docker configuration cannot be read and is not used: %s", error)
        return []


def matching_credentials(entries: Mapping[str, Login], image: str) -> list[ImageAuth]:
    """Return the credentials of those `entries` that match `image`, the most specific first."""
    fitting = [server for server in entries if registry_matches(server, image)]
    fitting.sort(key=lambda server: ("*" in server, -len(_split_registry_key(server)[1])))
    chosen = [entries[server] for server in fitting]
    return [build_image_auth(e.username, e.password, e.auth, e.identitytoken) for e in chosen]


def split_image(image: str) -> tuple[str, str]:
    """Return registry and repository: `nginx:1` is `docker.io` and `library/nginx`."""
    first, _, rest = image.partition("/")
    named = bool(rest) and ("." in first or ":" in first or first == "localhost")
    host, path = (first, rest) if named else (HUB, image)
    path = path.partition("@")[0].partition(":")[0]
    if host != HUB and host not in _HUB_NAMES:
        return host, path
    return HUB, path if "/" in path else f"library/{path}"


def registry_matches(server: str, image: str) -> bool:
    """Tell whether `server`, a registry pattern from a Docker config, matches `image`."""
    host, path = split_image(image)
    wanted, prefix = _split_registry_key(server)
    if not path.startswith(prefix):
        return False
    name, _, port = host.partition(":")
    wanted_name, _, wanted_port = wanted.partition(":")
    parts = name.split(".")
    patterns = wanted_name.split(".")
    return (
        port == wanted_port
        and len(parts) == len(patterns)
        and all(map(fnmatchcase, parts, patterns))
    )


def _split_registry_key(server: str) -> tuple[str, str]:
    """Split a registry key of a Docker config into host and repository path prefix."""
    host, _, path = server.partition("://")[2 if "://" in server else 0].partition("/")
    first, _, rest = path.partition("/")
    return HUB if host in _HUB_NAMES else host, rest if first in _API_PATHS else path


def build_image_auth(
    username: str, password: str, auth: str, identity_token: str = ""
) -> ImageAuth:
    """Return a login; `auth`, USER:PASSWORD in base64, overrides `username` and `password`.

    Raises:
        ValueError: `auth` has another format.
    """
    if auth:
        username, colon, password = base64.b64decode(f"{auth}==").decode().partition(":")
        if not colon:
            raise ValueError("auth must be formatted as base64(username:password)")
    return ImageAuth(username, password, identity_token)
