"""Debian's Podman or Docker with their data in one folder, and their networks in one namespace.

    PYTHONPATH=tests:scripts .venv/bin/python -m support.clusters.engines podman FOLDER

keeps one until SIGTERM; `FOLDER/enter COMMAND` then runs a command as its user would. Needs root.

The namespace reaches no registry. The engine has stand-ins for debian:12-slim and busybox, and only
the build of the node image uses this machine's network, for Debian's packages and PyPI.
"""

import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import venv
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from lablib import state
from lablib.images.apt_index import debian_mirror
from lablib.layout import CACHE
from lablib.shell import run
from support import ROOT
from support.clients.manual import Step, steps
from support.programs import CONDA_FORGE
from support.waiting import until

BASE: Final = "docker.io/library/debian:12-slim"
BUSYBOX: Final = "docker.io/library/busybox:1"
LONGEST_S: Final = 1500
_CAP_SYS_RESOURCE: Final = 24

_STORAGE_CONF: Final = """\
[storage]
driver = "overlay"
graphroot = "{folder}/data"
runroot = "{folder}/run"
"""
_CONTAINERS_CONF: Final = """\
[containers]
default_ulimits = ["nofile={files}:{files}", "nproc=30000:30000"]
[engine]
runtime = "runc"   # crun refuses a machine with both versions of cgroups
cgroup_manager = "cgroupfs"
events_logger = "none"
tmp_dir = "{folder}/tmp"
[network]
network_config_dir = "{folder}/networks"
"""
_PODMAN: Final = """\
#!/bin/sh
export CONTAINERS_CONF={folder}/containers.conf CONTAINERS_STORAGE_CONF={folder}/storage.conf
[ "$1" != build ] || {{ shift; exec nsenter --net={outside} /usr/bin/podman build --network=host "$@"; }}
exec /usr/bin/podman "$@"
"""  # noqa: E501
_DOCKER: Final = """\
#!/bin/bash
[ "$1" != build ] || set -- build --network=host "${{@:2}}"
arguments=()
for each; do
  if [ "$each" = --privileged ]; then arguments+=({privileged}); else arguments+=("$each"); fi
done
exec /usr/bin/docker "${{arguments[@]}}"
"""
_WRITABLE_SYS: Final = """\
#!/bin/sh
for each in /sys /sys/fs/cgroup /sys/fs/cgroup/*/; do mount -o remount,bind,rw "$each" 2> /dev/null; done
exec catatonit -- entrypoint "$@"
"""  # noqa: E501


def base_archive() -> Path:
    """Return the files of a stand-in for debian:12-slim, with this machine's mirror and CAs."""
    archive = CACHE / "debian-12.tar"
    with state.exclusive("debian-image"):
        if not archive.exists():
            CACHE.mkdir(parents=True, exist_ok=True)
            mirror = debian_mirror()
            index = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple")
            pip = f"[global]\\ncert = /etc/machine-ca.crt\\nindex-url = {index}\\n"
            options = [
                "--dpkgopt=path-exclude=/usr/share/doc/*",
                "--dpkgopt=path-exclude=/usr/share/locale/*",
                "--dpkgopt=force-unsafe-io",
                "--customize-hook=upload /etc/ssl/certs/ca-certificates.crt /etc/machine-ca.crt",
                f"--customize-hook=printf '{pip}' > \"$1/etc/pip.conf\"",
            ]
            new = archive.with_suffix(".new.tar")
            command = ["mmdebstrap", "--quiet", "--variant=apt", *options, "bookworm", str(new)]
            run(
                ["unshare", "--mount", *command, f"deb {mirror} bookworm main"], timeout_s=LONGEST_S
            )
            new.rename(archive)
    return archive


def busybox_archive(folder: Path) -> Path:
    """Return the files of a stand-in for busybox."""
    (programs := folder / "busybox/bin").mkdir(parents=True)
    shutil.copy("/bin/busybox", programs)
    for name in set(run(["/bin/busybox", "--list"]).split()) - {"busybox"}:
        (programs / name).symlink_to("busybox")
    run(["tar", "-C", str(programs.parent), "-cf", str(folder / "busybox.tar"), "."])
    return folder / "busybox.tar"


def wherry_from_wheel(folder: Path) -> Path:
    """Build the wheel, unpack it into a virtual environment with our dependencies; return
    `wherry`.
    """
    build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={folder}"]
    run(["env", f"--chdir={ROOT}", *build], timeout_s=LONGEST_S)
    venv.create(folder / "venv", symlinks=True)
    packages = next(folder.glob("venv/lib/python*/site-packages"))
    with zipfile.ZipFile(next(folder.glob("*.whl"))) as wheel:
        wheel.extractall(packages)
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    main = "from wherry.cli.main import main\nmain()\n"
    _script(folder / "venv/bin/wherry", f"#!{folder}/venv/bin/python\n{main}")
    return folder / "venv/bin/wherry"


@dataclass(frozen=True, slots=True)
class Desk:
    """A user's machine with one engine; `folder` is the home directory, too."""

    program: str
    folder: Path

    def attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        line = [self.folder / "enter", *command]
        return subprocess.run(
            line, input=stdin, capture_output=True, text=True, timeout=LONGEST_S, cwd=self.folder
        )

    def run(self, *command: str | Path, stdin: str = "") -> str:
        done = self.attempt(*command, stdin=stdin)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr[-6000:]}"
        return done.stdout

    def wait(self, word: str, *command: str | Path) -> str:
        """Repeat a command until it succeeds and prints `word`; return its output."""
        last: list[object] = [command, ""]

        def printed() -> str:
            last[1] = done = self.attempt(*command)
            return done.stdout if done.returncode == 0 and word in done.stdout else ""

        return until(printed, last)

    def replay(self, heading: str) -> None:
        """Type the commands below a heading of docs/local.md, and compare what they print."""
        found = list(steps(_section(heading)))
        assert found
        for step in found:
            self._type(Step(step.command.replace("docker ", f"{self.program} "), step.lines))

    def replay_table(self, heading: str) -> None:
        """Run the commands in the table below a heading of docs/local.md."""
        found = re.findall(r"\| `docker (.*)` \|", _section(heading))
        assert found
        for command in found:
            self.engine(*command.split())

    def _type(self, step: Step) -> None:
        last = [step.command, ""]

        def fits() -> bool:
            done = self.attempt("bash", "-c", f"exec 2>&1\n{step.command}")
            last[1] = done.stdout.replace(str(self.folder), "/home/me")
            as_docker = last[1].replace("podman", "docker").replace(", localhost/shop:1", "")
            as_shown = re.sub(r"\b\d+\.\d+\.\d+\+\S+", "0.7.0+5c1e90b2", as_docker)
            return done.returncode == 0 and step.fits(as_shown)

        if step.command.startswith(("curl", "kubectl get", "kubectl exec")):
            until(fits, last)
        else:
            assert fits(), "\n".join(last)

    def engine(self, *arguments: str | Path) -> str:
        return self.run(self.program, *arguments)

    def leftovers(self) -> list[str]:
        """Return the engine's containers and volumes, and the networks of `wherry local`."""
        networks = self.engine("network", "ls", "--format={{.Name}}").split()
        return [
            *self.engine("ps", "--all", "--format={{.Names}}").split(),
            *self.engine("volume", "ls", "--quiet").split(),
            *(name for name in networks if name.startswith("wherry")),
        ]


def _section(heading: str) -> str:
    page = (ROOT / "docs/local.md").read_text()
    return page.split(f"# {heading}\n")[1].split("\n#")[0]


def _script(path: Path, text: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def _privileged(folder: Path) -> str:
    """Return Docker's flags for a machine's container.

    `--privileged` asks for every capability, and so fails where root lacks one. There the container
    gets those that root has. `vm/local/test_vm_local.py` has the real flag.
    """
    held = int(Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0], 16)
    if held >> _CAP_SYS_RESOURCE & 1:
        return "--privileged"
    names = (
        "SYS_ADMIN NET_ADMIN SYS_PTRACE DAC_READ_SEARCH IPC_LOCK IPC_OWNER SYS_NICE SYS_MODULE "
        "LINUX_IMMUTABLE NET_BROADCAST LEASE SYSLOG"
    )
    _script(folder / "writable-sys", _WRITABLE_SYS)
    flags = [f"--cap-add={name}" for name in names.split()]
    flags += [
        f"--security-opt={each}=unconfined" for each in ("seccomp", "apparmor", "systempaths")
    ]
    flags += [f"--volume={folder}/writable-sys:/writable-sys:ro", "--entrypoint=/writable-sys"]
    return shlex.join([*flags, "--device-cgroup-rule=a *:* rwm"])


@contextmanager
def _dockerd(desk: Desk, netns: str, *flags: str) -> Iterator[None]:
    folder = desk.folder
    (folder / "daemon.json").write_text(f'{{"deprecated-key-path": "{folder}/key.json"}}')
    command = [
        *("nsenter", f"--net={netns}", "unshare", "--mount", "dockerd", *flags),
        *(f"--config-file={folder}/daemon.json", f"--data-root={folder}/data"),
        *(f"--exec-root={folder}/run", f"--pidfile={folder}/dockerd.pid"),
        *(f"--host=unix://{folder}/docker.sock", "--oom-score-adjust=0"),
    ]
    with (folder / "dockerd.log").open("ab") as log:
        daemon = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        until(lambda: desk.attempt("docker", "ps").returncode == 0, "dockerd")
        yield
    finally:
        daemon.terminate()
        daemon.wait(LONGEST_S)


def _remove_containers(desk: Desk) -> None:
    if names := desk.engine("ps", "--all", "--quiet").split():
        desk.attempt(desk.program, "kill", *names)
        desk.engine("rm", "--force", *names)


@contextmanager
def desk_with(program: str, wherry: Path, folder: Path | None = None) -> Iterator[Desk]:
    """Yield an empty engine, whose user has this `wherry` and kubectl; remove all of it
    afterwards.
    """
    folder = folder or Path(tempfile.mkdtemp(prefix="engine-", dir="/var/tmp"))
    name = f"engine-{secrets.token_hex(3)}"
    outside = f"/proc/{os.getpid()}/ns/net"
    desk = Desk(program, folder)
    netns = f"/run/netns/{name}"
    with ExitStack() as stack:
        (folder / "bin").mkdir(parents=True)
        stack.callback(shutil.rmtree, folder)
        run(["ip", "netns", "add", name])
        stack.callback(run, ["ip", "netns", "delete", name])
        run(["ip", "-n", name, "link", "set", "lo", "up"])
        (folder / "bin/wherry").symlink_to(wherry)
        path = f"{folder}/bin:{CONDA_FORGE}:/usr/sbin:/usr/bin"
        variables = f"HOME={folder} PATH={path} DOCKER_HOST=unix://{folder}/docker.sock"
        _script(
            folder / "enter", f'#!/bin/sh\nexec nsenter --net={netns} env -i {variables} "$@"\n'
        )
        # The machine's own engines stay out of reach.
        for other in ("docker", "podman"):
            _script(folder / "bin" / other, "#!/bin/sh\necho not in this test >&2\nexit 1\n")
        if program == "podman":
            files = os.sysconf("SC_OPEN_MAX")
            (folder / "storage.conf").write_text(_STORAGE_CONF.format(folder=folder))
            (folder / "containers.conf").write_text(
                _CONTAINERS_CONF.format(folder=folder, files=files)
            )
            _script(folder / "bin/podman", _PODMAN.format(folder=folder, outside=outside))
            stack.callback(subprocess.run, ["umount", "--quiet", f"{folder}/data/overlay"])
            desk.engine("import", base_archive(), BASE)
        else:
            _script(folder / "bin/docker", _DOCKER.format(privileged=_privileged(folder)))
            with _dockerd(desk, outside, "--bridge=none", "--iptables=false", "--ip-forward=false"):
                desk.engine("import", base_archive(), BASE)
                desk.run("wherry", "local", "build")
            stack.enter_context(_dockerd(desk, netns))
        stack.callback(_remove_containers, desk)
        desk.engine("import", "--change=ENV PATH=/bin", busybox_archive(folder), BUSYBOX)
        yield desk


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    own = Path(sys.executable).with_name("wherry")
    with suppress(KeyboardInterrupt), desk_with(sys.argv[1], own, Path(sys.argv[2]).absolute()):
        print(f"ready; to end it: kill {os.getpid()}", flush=True)
        signal.pause()
