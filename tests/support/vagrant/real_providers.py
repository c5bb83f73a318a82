"""Hosts with Debian's Docker or libvirt, for Vagrant's real providers. Needs root.

The daemon has its own network, mounts and processes, and its files lie in the site's folder. So it
neither uses nor disturbs a Docker or libvirt of this machine, and nothing of it is left afterwards.

The network has no way out. 192.168.56.1 stands in for the public registries and for PyPI, and
Docker has a stand-in for debian:12-slim. Only one `docker build` uses this machine's network, for
Debian's packages; that of the Vagrantfile then finds each step in Docker's cache.
"""

import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from lablib import cgroups
from lablib.shell import attempt, run
from lablib.waiting import until
from support import ROOT
from support.clusters.engines import BASE, LONGEST_S, base_archive
from support.programs import CONDA_FORGE
from support.vagrant.host import Host, locked_wheels, vagrant_environment
from vmlib import bare, box, cluster, teardown
from vmlib.layout import OUTSIDE, REGISTRY, Layout
from vmlib.programs import Programs, tail

PACKAGE_SETTINGS: Final = f"""\
set -e
mkdir -p /etc/uv
printf '%s\\n' 'no-index = true' 'find-links = ["{bare.SERVER}/wheels/"]' > /etc/uv/uv.toml
printf '%s' '{bare.PIP_CONF}' > /etc/pip.conf
echo 'deb [trusted=yes] {bare.SERVER}/debian ./' > /etc/apt/sources.list
"""
"""What a guest does first, to find its packages without the internet."""

_UNSHARE: Final = ("unshare", "--mount-proc", "--pid", "--fork", "--kill-child")

# $0 is the site's folder. A new sysfs shows libvirt the devices of this network, and no cgroups.
_LIBVIRTD: Final = """\
set -e
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
for folder in /etc/libvirt /var/lib/libvirt /var/log/libvirt /var/cache/libvirt; do
  mkdir -p "$0$folder"
  mount --bind "$0$folder" $folder
done
mkdir /var/lib/libvirt/images
echo 'nameserver 127.0.0.1' > "$0/resolv.conf"
mount --bind "$0/resolv.conf" /etc/resolv.conf
echo 'auth_unix_rw = "none"' > /etc/libvirt/libvirtd.conf
printf '%s\\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'namespaces = []' \\
  'cgroup_controllers = []' 'stdio_handler = "file"' > /etc/libvirt/qemu.conf
libvirtd
"""


@contextmanager
def real_host(provider: str) -> Iterator[Host]:
    """Make a host with the provider `docker` or `libvirt`, and remove all of it afterwards."""
    layout = Layout(f"v{secrets.token_hex(3)}")
    try:
        _serve(layout)
        home = layout.data / "home"
        home.mkdir()
        line = f"config.vm.provision \"shell\", inline: <<~'END'\n{PACKAGE_SETTINGS}END\n"
        (home / "Vagrantfile").write_text(f'Vagrant.configure("2") do |config|\n{line}end\n')
        env = vagrant_environment(home) | {
            "PATH": f"{CONDA_FORGE}:/usr/sbin:/usr/bin",
            "DOCKER_HOST": f"unix://{layout.data}/docker.sock",
            "WHERRY_MIRROR": REGISTRY,
        }
        start = {"docker": _start_docker, "libvirt": _start_libvirt}[provider]
        yield Host(start(layout, env), env)
    finally:
        _remove(layout)


def add_box(project: Path) -> None:
    """Run `scripts/vm box` with this machine's network, and give its result to a clone."""
    run([str(ROOT / "scripts/vm"), "box"], timeout_s=2 * LONGEST_S)
    target = project / box.FILE.relative_to(ROOT)
    target.parent.mkdir()
    shutil.copy2(box.FILE, target)


def _serve(layout: Layout) -> None:
    supplies = bare.supplies("bookworm")
    served = layout.data / "served"
    layout.data.mkdir(parents=True, mode=0o700)
    shutil.copytree(locked_wheels(), served / "wheels")
    for wheel in supplies.glob("wheels/setuptools-*"):  # builds PySyncObj
        shutil.copy(wheel, served / "wheels")
    (served / "debian").symlink_to(supplies / "debian")
    run(["ip", "netns", "add", layout.netns])
    # The provider gives this address to its bridge too, and refuses a range that has a route.
    lines = f"link set lo up\naddr add {OUTSIDE}/32 dev lo\n"
    run(["ip", "-n", layout.netns, "-batch", "-"], stdin=lines)
    bare.serve(layout, served)
    cluster.start_registry(layout, print)


def _start_daemon(layout: Layout, command: list[str], env: dict[str, str]) -> list[str]:
    """Start it as the first process of new namespaces; return what enters them."""
    programs = Programs(layout)
    parent = programs.start("daemon", [*_UNSHARE, *command], env)
    children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children")
    first = until(lambda: children.read_text().strip(), "the daemon's start", timeout_s=60)
    return ["nsenter", f"--target={first}", "--net", "--mount", "--pid"]


def _wait(layout: Layout, command: list[str], env: dict[str, str]) -> None:
    until(
        lambda: attempt(command, env=env).returncode == 0,
        "the daemon's first answer",
        timeout_s=180,
        interval_s=0.3,
        details=lambda: tail(layout.log("daemon")),
    )


def _start_libvirt(layout: Layout, env: dict[str, str]) -> list[str]:
    enter = _start_daemon(layout, ["bash", "-c", f"{_LIBVIRTD}exit", str(layout.data)], env)
    _wait(layout, [*enter, "test", "-e", f"{layout.data}/etc/libvirt/qemu.conf"], env)
    _wait(layout, [*enter, "virsh", "--connect=qemu:///system", "version"], env)
    return enter


def _start_docker(layout: Layout, env: dict[str, str]) -> list[str]:
    folder = layout.data
    (folder / "daemon.json").write_text(f'{{"deprecated-key-path": "{folder}/key.json"}}')
    # With an empty /run, dockerd finds no containerd of this machine, and starts its own.
    dockerd = [
        *("bash", "-c", 'mount -t tmpfs tmpfs /run && "$@"; exit', "-", "dockerd"),
        *(f"--config-file={folder}/daemon.json", f"--data-root={folder}/docker"),
        *(f"--host={env['DOCKER_HOST']}", f"--cgroup-parent=/{layout.netns}"),
        "--oom-score-adjust=0",
    ]
    no_bridge = ("--bridge=none", "--iptables=false", "--ip-forward=false")
    with (folder / "log/build.log").open("ab") as log:
        builder = subprocess.Popen([*_UNSHARE, *dockerd, *no_bridge], env=env, stderr=log)
    try:
        _wait(layout, ["docker", "ps"], env)
        run(["docker", "import", str(base_archive()), BASE], env=env)
        files = f"--file={ROOT}/scripts/vagrant/Dockerfile", f"{ROOT}/scripts"
        run(["docker", "build", "--network=host", *files], env=env, timeout_s=LONGEST_S)
    finally:
        builder.kill()
        builder.wait()
    until(lambda: attempt(["docker", "ps"], env=env).returncode, "Docker's end", timeout_s=60)
    enter = _start_daemon(layout, [*dockerd, f"--dns={OUTSIDE}"], env)
    _wait(layout, ["docker", "ps"], env)
    return enter


def _remove(layout: Layout) -> None:
    teardown.destroy(layout)  # the guests end with the daemon's pid namespace
    cgroups.remove([*cgroups.ROOT.glob(layout.netns), *cgroups.ROOT.glob(f"*/{layout.netns}")])
