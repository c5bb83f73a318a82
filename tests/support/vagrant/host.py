"""The host on which a user types `vagrant`. Its network has no way out. Needs root."""

import os
import pty
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lablib import state
from lablib.images import debian
from lablib.layout import CACHE
from lablib.shell import in_netns, run
from support import ROOT
from support.systems.system import site
from vmlib import bare, image
from vmlib.layout import IMAGES, REGISTRY

INSTALLED_BOX = "boxes/debian-VAGRANTSLASH-bookworm64/0"
_BUILD_BACKEND = "hatchling|packaging|pathspec|pluggy|tomlkit|trove-classifiers"


@dataclass(frozen=True)
class Host:
    """`enter` is the beginning of a command line that runs in the host's network."""

    enter: list[str]
    env: dict[str, str]

    def command(self, folder: Path, *command: str) -> list[str]:
        """Return the command line that runs `command` on the host, in `folder`."""
        return [*self.enter, "env", f"--chdir={folder}", *command]

    def type(self, line: str, folder: Path, *, code: int = 0) -> str:
        """Run a line in a terminal in which keys were pressed; print and return its output."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, b"impatient\n")
            done = subprocess.run(
                self.command(folder, "bash", "-c", line),
                env=self.env,
                stdin=terminal,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=7200,
            )
        finally:
            os.close(keyboard)
            os.close(terminal)
        printed = re.sub(r"(\n?\x1b\[KProgress: [^\x1b\n]*)+", "", done.stdout)  # of a box's upload
        print(f"$ {line}\n{printed}", flush=True)
        assert done.returncode == code
        assert ".rb:" not in done.stdout, "Ruby printed a backtrace or a warning"
        return done.stdout


def folders_host(home: Path) -> Host:
    """Return a host whose machines are the folders in `home`/guests."""
    return Host(["unshare", "--net"], _prepare_home(home, "folders"))


@contextmanager
def systems_host() -> Iterator[Host]:
    """Make a host whose machines are empty systems, and remove them afterwards."""
    with site() as here:
        layout = here.layout
        share = here.layout.data / "share"
        shutil.copytree(locked_wheels(), share / "wheels")
        for wheel in bare.supplies("bookworm").glob("wheels/setuptools-*"):  # builds PySyncObj
            shutil.copy(wheel, share / "wheels")
        rsync = debian.download(debian.candidates(["rsync", "libpopt0"]), CACHE / "debs")
        for package in rsync.values():
            shutil.copy(package, share)
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(share / "key")])
        env = _prepare_home(layout.data / "vagrant", "systems") | {
            "SITE": layout.name,
            "SITE_KEY": str(share / "key"),
            "SITE_PYTHON": sys.executable,
            "PYTHONPATH": f"{ROOT}/tests:{ROOT}/scripts",
            "WHERRY_MIRROR": REGISTRY,
            "WHERRY_TIMEOUT": "600",
        }
        yield Host(in_netns(layout.netns, []), env)


def clone(target: Path, *flags: str) -> None:
    """Clone this checkout, with the uncommitted changes of the files that git tracks."""
    run(["git", "clone", "--quiet", *flags, str(ROOT), str(target)])
    changes = run(["git", "-C", str(ROOT), "diff", "--binary", "HEAD"])
    run(["git", "-C", str(target), "apply", "--allow-empty"], stdin=changes)


def _prepare_home(home: Path, provider: str) -> dict[str, str]:
    """Install the tests' providers and the box of earlier releases; return the environment."""
    home.mkdir()
    shutil.copy(Path(__file__).with_name("providers.rb"), home / "Vagrantfile")
    (box := home / INSTALLED_BOX / provider).mkdir(parents=True)
    (box / "metadata.json").write_text(f'{{"provider": "{provider}"}}')
    return vagrant_environment(home) | {"VAGRANT_DEFAULT_PROVIDER": provider}


def vagrant_environment(home: Path) -> dict[str, str]:
    """Return an environment in which Vagrant asks no public server, and no Docker of ours."""
    return {
        "PATH": os.environ["PATH"],
        "TERM": os.environ.get("TERM", "dumb"),
        "LANG": "C.UTF-8",
        "HOME": str(home),
        "VAGRANT_HOME": str(home),
        "DOCKER_HOST": f"unix://{home}/docker.sock",
        "VAGRANT_CHECKPOINT_DISABLE": "1",
    }


def locked_wheels() -> Path:
    """Return the wheels that `scripts/env runtime` installs on Debian 12; fetched once."""
    locks = {"runtime": r"[\w.-]+", "installer": r"[\w.-]+", "dev": _BUILD_BACKEND}
    pins = [
        pin
        for lock, names in locks.items()
        for pin in re.findall(
            rf"(?m)^(?:{names})==[^\\\n]+", (ROOT / f"requirements/{lock}.lock").read_text()
        )
    ]
    found = IMAGES / f"wheels-{image.digest(pin.encode() for pin in pins)}"
    pip = [sys.executable, "-m", "pip", "download", "--no-deps", "--python-version=3.11", *pins]
    with state.exclusive("machine-wheels"):
        if not found.exists():
            image.make_whole(found, lambda new: run([*pip, f"--dest={new}"], timeout_s=900))
            image.prune(IMAGES, "wheels")
    return found
