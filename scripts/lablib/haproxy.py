"""HAProxy from any release of Debian, for tests and benchmarks on this machine.

Nothing is installed.
"""

import fcntl
import shlex
import shutil
from pathlib import Path
from typing import Final

from lablib.images import debian
from lablib.images.apt_index import writable_cache
from lablib.shell import run

RELEASES: Final = {"2.6": "bookworm", "3.0": "trixie"}
"""The release of Debian that has each series."""
_SCRIPT: Final = """\
#!/bin/sh
exec {loader} --library-path {libraries} {program} "$@"
"""


def directory_of(series: str) -> Path:
    """Return a directory for the PATH, whose `haproxy` runs with its own release's libraries.

    Raises:
        LabError: the packages cannot be fetched.
    """
    cache = writable_cache()
    home = cache / "tools" / f"haproxy-{series}"
    script = home / "path" / "haproxy"
    if not script.exists():
        home.parent.mkdir(parents=True, exist_ok=True)
        with (home.parent / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not script.exists():
                _unpack(RELEASES[series], home, cache / "debs")
                _write_script(home, script)
    return script.parent


def _unpack(release: str, home: Path, downloads: Path) -> None:
    shutil.rmtree(home, ignore_errors=True)
    versions = debian.candidates({"haproxy", *debian.libraries(["haproxy"], release)}, release)
    for file in debian.download(versions, downloads, release).values():
        run(["dpkg-deb", "--extract", str(file), str(home)])


def _write_script(home: Path, script: Path) -> None:
    libraries = [*home.glob("lib/*-linux-gnu"), *home.glob("usr/lib/*-linux-gnu")]
    loader = home / "haproxy"  # the process gets the name of the loader
    shutil.copy(next(each for folder in libraries for each in folder.glob("ld-linux*")), loader)
    script.parent.mkdir()
    new = script.with_suffix(".new")
    new.write_text(
        _SCRIPT.format(
            loader=shlex.quote(str(loader)),
            libraries=shlex.quote(":".join(map(str, libraries))),
            program=shlex.quote(str(home / "usr/sbin/haproxy")),
        )
    )
    new.chmod(0o755)
    new.rename(script)
