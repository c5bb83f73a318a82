"""apt's index of one Debian release, whatever the release of this machine.

The recipes name the packages of Debian 12, so that the images are the same on every host. On
another system, apt keeps that release's index in the lab's cache; the machine's own is not touched.
"""

import functools
import os
import platform
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from lablib.layout import CACHE
from lablib.shell import attempt, run

IMAGES_RELEASE: Final = "bookworm"
_PUBLIC_MIRROR: Final = "http://deb.debian.org/debian"
_KEYRING: Final = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
_UPDATE_S: Final = 600


@dataclass(frozen=True, slots=True)
class AptIndex:
    """The `options` with which apt-get and apt-cache use one release; none for the machine's
    own.
    """

    release: str
    options: tuple[str, ...] = ()

    def update(self) -> None:
        """Fetch the index anew.

        Raises:
            LabError: the mirror cannot be reached.
        """
        strict = ["--error-on=any"] if self.options else []
        advice = f"the lab needs a mirror of Debian, with the release {self.release}"
        run(
            ["apt-get", "-qq", *self.options, *strict, "update"], advice=advice, timeout_s=_UPDATE_S
        )


def writable_cache() -> Path:
    """The lab's cache for root, and for an ordinary user one in the home directory."""
    if os.geteuid() == 0:
        return CACHE
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "wherry")


def debian_mirror() -> str:
    """The mirror of Debian that this machine's apt uses, or else the public one."""
    fields = ["--format=$(REPO_URI)", "Label: Debian", "Created-By: Packages"]
    return min(attempt(["apt-get", "indextargets", *fields]).stdout.split(), default=_PUBLIC_MIRROR)


@functools.cache
def index_of(release: str) -> AptIndex:
    """The index of a release such as bookworm; fetched at its first use on this machine.

    Raises:
        LabError: it cannot be fetched.
    """
    system = platform.freedesktop_os_release()
    if (system["ID"], system.get("VERSION_CODENAME")) == ("debian", release):
        return AptIndex(release)
    folder = writable_cache() / "apt" / release
    settings = {
        "Dir::Etc::SourceList": folder / "sources.list",
        "Dir::Etc::SourceParts": os.devnull,
        "Dir::Etc::Preferences": os.devnull,
        "Dir::Etc::PreferencesParts": folder / "lists/partial",
        "Dir::State::Lists": folder / "lists",
        "Dir::State::Status": os.devnull,  # or an installed, newer version would be the candidate
        "Dir::Cache": folder,
        "APT::Default-Release": "",
        "APT::Sandbox::User": "root",
        "Acquire::Languages": "none",
    }
    index = AptIndex(release, tuple(f"-o{name}={value}" for name, value in settings.items()))
    if not (fetched := folder / "fetched").exists():
        (folder / "lists/partial").mkdir(parents=True, exist_ok=True)
        source = f"deb [signed-by={_KEYRING}] {debian_mirror()} {release} main\n"
        (folder / "sources.list").write_text(source)
        index.update()
        fetched.touch()
    return index
