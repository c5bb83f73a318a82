"""A machine with nothing of Wherry on it, to try `wherry install` as a new user does.

The machine reaches no internet. This machine serves it Debian packages, wheels and images instead.
An emulated processor is slow, so what an owner does before `wherry install` (install Docker, put
the wheel into a virtual environment) is a script that runs here, in a chroot of the machine's
files.
"""

import re
import shutil
import sys
import tomllib
import zipfile
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from lablib import state
from lablib.shell import attempt, in_netns, run
from lablib.waiting import until
from vmlib import bringup, cluster, image, network
from vmlib.image import ROOT
from vmlib.layout import IMAGES, NETWORK, OUTSIDE, Guest, Layout
from vmlib.machine import Machine
from vmlib.programs import Programs
from wherry.system.release import tested_versions

HOME: Final = "/home/admin"
"""Has the wheel, and the virtual environment from which `wherry install` is run."""
INSTALLER: Final = f"{HOME}/installer/bin/wherry"
SERVER: Final = f"http://{OUTSIDE}:8000"
"""Debian packages at /debian, wheels at /wheels."""
PIP_CONF: Final = (
    f"[global]\nno-index = true\nfind-links = {SERVER}/wheels/\ntrusted-host = {OUTSIDE}\n"
)
WORK: Final = "/run/work"
"""Where a script finds the files that were given with it."""

_PACKAGES: Final = (
    "containerd runc containernetworking-plugins iptables nftables conntrack wireguard-tools "
    "python3-venv python3-pip kubernetes-client etcd-client nfs-common restic lego pipx git "
    "dbus kmod ca-certificates iproute2 procps"
)
_SERVER_S: Final = 120
_FETCH: Final = f"""
mkdir -p {WORK}/debian/partial
cd {WORK}/debian
: > /run/no-packages   # also what this system has, since a test may remove it
apt-get -qq -o Dir::Cache::archives=$PWD -o Dir::State::status=/run/no-packages install --download-only --yes \\
  --no-install-recommends {_PACKAGES}
for file in *%*; do mv "$file" "${{file//%/_}}"; done   # apt would not escape the name in a URL
apt-get -qq install --yes --no-install-recommends apt-utils python3-pip
apt-ftparchive packages . > Packages
python3 -m pip wheel --quiet --wheel-dir {WORK}/wheels --requirement {WORK}/requirements.txt
python3 -m pip wheel --quiet --wheel-dir {WORK}/wheels --requirement {WORK}/requirements.txt \\
  --constraint {WORK}/wheels/tested.txt
"""  # noqa: E501
_UNPACK_WHEEL: Final = f"""
mkdir -p {HOME}
cp {WORK}/wherry-*.whl {HOME}
{WORK}/uv venv --quiet --python /usr/bin/python3 {HOME}/installer
{WORK}/uv pip install --quiet --python {HOME}/installer --compile-bytecode --no-index \\
  --find-links {WORK}/wheels --constraint {WORK}/wheels/tested.txt \\
  "$(echo {HOME}/wherry-*.whl)$extras"
"""


def tree(release: str) -> Path:
    """The files of a small server of a Debian release, such as bookworm; made once.

    Raises:
        LabError: they cannot be made.
    """
    found = IMAGES / f"bare-{release}-{image.bare_key()}"
    with state.exclusive(f"machine-{release}"):
        if not found.exists():
            image.make_whole(
                found, lambda new: image.script(_log(release), "bare", new, _debs(release), release)
            )
            image.prune(IMAGES, f"bare-{release}")
    return found


def supplies(release: str) -> Path:
    """The Debian packages and the wheels that an installation may ask for; fetched once.

    Wheels come in the newest version, which pipx takes, and in the tested one.

    Raises:
        LabError: they cannot be fetched.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    explain = project["optional-dependencies"]["explain"]
    of_pipx = ("hatchling", "pip", "setuptools", "wheel")
    wanted = "\n".join([*project["dependencies"], *explain, *of_pipx])
    locked = "".join(f"{name}=={version}\n" for name, version in tested_versions().items())
    key = image.digest(text.encode() for text in (wanted, locked, _FETCH))
    found = IMAGES / f"supplies-{release}-{key}"
    files = tree(release)

    def fetch(new: Path) -> None:
        (new / "requirements.txt").write_text(wanted)
        (new / "wheels").mkdir()
        (new / "wheels/tested.txt").write_text(locked)
        (new / "script").write_text(_FETCH)
        image.script(_log(release), "try", files, new, _debs(release))
        for wheel in list(new.glob("wheels/kubernetes_validate-*.whl")):
            _drop_unread_schemas(wheel)

    with state.exclusive(f"machine-{release}"):
        if not found.exists():
            image.make_whole(found, fetch)
            image.prune(IMAGES, f"supplies-{release}")
    return found


def _drop_unread_schemas(wheel: Path) -> None:
    """Take 17,000 files out of the extra `explain`: they cost an emulated machine ten minutes."""
    unread = re.compile(r"kubernetes_validate/kubernetes-json-schema/(?![^/]*-local/_definitions)")
    small = wheel.with_suffix(".new")
    with zipfile.ZipFile(wheel) as whole, zipfile.ZipFile(small, "w") as part:
        for name in (name for name in whole.namelist() if not unread.match(name)):
            lines = whole.read(name).decode().splitlines(keepends=True)
            if name.endswith("/RECORD"):
                lines = [line for line in lines if not unread.match(line)]
            part.writestr(name, "".join(lines))
    small.replace(wheel)


def start(
    layout: Layout,
    guest: Guest,
    release: str,
    script: str = "",
    given: Sequence[Path] = (),
    extras: str = "[explain]",
) -> Machine:
    """Boot a machine with one processor, whose owner has run `script` and unpacked the wheel.

    The script finds the files `given` in `WORK`. The wheel comes with `extras`; `wherry install`
    fetches the others, which takes an emulated machine minutes. `teardown.destroy` removes
    everything.

    Raises:
        LabError: a step failed.
    """
    served = supplies(release)
    work = layout.image
    layout.data.mkdir(parents=True, mode=0o700)
    layout.run.mkdir(parents=True, exist_ok=True, mode=0o700)
    image.take(served / "wheels", work / "wheels")
    for file in (*given, Path(sys.executable).with_name("uv")):
        shutil.copy(file, work)
    build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={work}"]
    run(["env", f"--chdir={ROOT}", *build], timeout_s=600)
    (work / "script").write_text(f"{script}\nextras='{extras}'{_UNPACK_WHEEL}")
    for name, text in _settings(guest).items():
        (work / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (work / "files" / name).write_text(text)
    image.script(layout.log("prepare"), "prepare", tree(release), work, _debs(release))
    network.create(layout)
    machine = Machine(layout, guest, bringup.accelerator(), cpus=1)
    serve(layout, served)
    cluster.start_registry(layout, print)
    cluster.start_dns(layout)
    machine.boot(print, Machine.wait_for_systemd)
    return machine


def _settings(guest: Guest) -> Mapping[str, str]:
    """The machine's name, its network with a default route by eth1, and its package sources."""
    return {
        "etc/hostname": f"{guest.name}\n",
        "etc/hosts": f"127.0.0.1 localhost\n127.0.1.1 {guest.name}\n",
        "etc/network/interfaces": (
            "auto lo eth0 eth1\niface lo inet loopback\n"
            "iface eth0 inet static\n  address 10.0.2.15/24\n"
            f"iface eth1 inet static\n  address {guest.address}/{NETWORK.prefixlen}\n"
            f"  gateway {OUTSIDE}\n"
        ),
        "etc/apt/sources.list": f"deb [trusted=yes] {SERVER}/debian ./\n",
        "etc/pip.conf": PIP_CONF,
    }


def serve(layout: Layout, directory: Path) -> None:
    """Serve `supplies` to the machines, at `SERVER`."""
    programs = Programs(layout)
    server = [sys.executable, "-m", "http.server", SERVER.rpartition(":")[2]]
    programs.start("packages", [*server, f"--bind={OUTSIDE}", f"--directory={directory}"])
    until(
        lambda: attempt(in_netns(layout.netns, ["curl", "-sf", SERVER])).returncode == 0,
        "the start of the package server",
        timeout_s=_SERVER_S,
        interval_s=1,
        alive=partial(programs.check, "packages"),
    )


def _debs(release: str) -> Path:
    return IMAGES / f"debs-{release}"


def _log(release: str) -> Path:
    return IMAGES / f"build-{release}.log"
