"""Runs `wherry rotate` on `Machines`, and tries the credentials from before it."""

import contextlib
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from support.clusters.master_hosts import Machines
from support.waiting import until

MASTER_PORTS = (6443, 6444, 2379, 2380, 2381)
PATIENCE_S = 900


def words(made: Machines, master: str, credential: str, *flags: str) -> list[str]:
    return ["rotate", credential, "--data-dir", str(made.data(master)), *flags]


def rotate(made: Machines, master: str, credential: str, *flags: str) -> str:
    """Run a rotation, which must succeed, and return what it printed."""
    argv = made.argv(master, *words(made, master, credential, "--timeout=240s", *flags))
    done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return done.stdout


def rotate_and_kill(made: Machines, master: str, after: Sequence[str], *arguments: str) -> str:
    """Kill the command once it has printed these texts, in this order; return what it printed."""
    output = made.data(master).with_name("rotate.out")
    argv = made.argv(master, *words(made, master, *arguments))

    def is_there() -> bool:
        rest = output.read_text()
        assert process.poll() is None, rest
        for text in after:
            _, found, rest = rest.partition(text)
            if not found:
                return False
        return True

    with output.open("w") as file, subprocess.Popen(argv, stdout=file, stderr=file) as process:
        try:
            until(is_there, f"wherry rotate prints {after}", timeout_s=PATIENCE_S)
        finally:
            process.kill()
    assert "Still to do" not in output.read_text()
    return output.read_text()


def join_token(made: Machines, master: str) -> str:
    return (made.data(master) / "join.token").read_text().strip()


def bearer(token: str) -> str:
    return ".".join(token.split(".")[:2])


def code(made: Machines, master: str, token: str, url: str = "") -> str:
    """Return the HTTP status of a request with a bearer token, by default to the master itself."""
    curl = (
        "curl -sk --noproxy '*' -m 60 -o /dev/null -w %{http_code} -H 'Authorization: "
        f"Bearer {token}'"
    )
    return made.shell(master, f"{curl} {url or made.server(master) + '/apis'}")


def leak(made: Machines, master: str) -> Path:
    """Return a copy of the master's certificates as they are now."""
    return shutil.copytree(made.data(master) / "pki", made.data(master).with_name("leaked"))


def listeners(made: Machines, masters: Sequence[str], nodes: Sequence[str]) -> list[str]:
    return [
        *(f"{made.address(name)}:{port}" for name in masters for port in MASTER_PORTS),
        *(f"{made.address(name)}:10250" for name in nodes),
    ]


def accepting(made: Machines, source: str, pki: Path, addresses: Sequence[str]) -> list[str]:
    """Return the addresses that accept the administrator's certificate in `pki`."""
    probe = Path(__file__).with_name("tls_probe.py")
    return made.shell(source, f"{sys.executable} {probe} {pki} {' '.join(addresses)}").split()


@contextlib.contextmanager
def watching(made: Machines, master: str, pki: Path) -> Iterator[list[Path]]:
    """Watch ConfigMaps at the API server and at etcd's port; yield the files with what they get.

    Both clients trust the servers whatever their authority, and show the certificate in `pki`.
    """
    own = made.data(master) / "pki"
    address = made.address(master)
    curl = [
        "curl",
        "-skN",
        "--noproxy",
        "*",
        "--cert",
        pki / "admin.crt",
        "--key",
        pki / "admin.key",
    ]
    etcdctl = ["etcdctl", f"--endpoints=https://{address}:2379", f"--cacert={own}/ca.crt"]
    etcdctl += [f"--cert={pki}/admin.crt", f"--key={pki}/admin.key"]
    commands = {
        "rest": [*curl, f"{made.server(master)}/api/v1/namespaces/kube-public/configmaps?watch=1"],
        "etcd": [*etcdctl, "watch", "--prefix", "/registry/configmaps/kube-public/"],
    }
    files = [pki.with_name(f"{master}-{name}.watch") for name in commands]
    with contextlib.ExitStack() as stack:
        for file, command in zip(files, commands.values(), strict=True):
            output = stack.enter_context(file.open("w"))
            argv = [*made.hosts.hosts[master].enter, *command]
            process = stack.enter_context(subprocess.Popen(argv, stdout=output, stderr=output))
            stack.callback(process.kill)
        numbers = iter(range(1000))

        def all_see_a_write() -> bool:
            name = f"seen-{master}-{next(numbers)}"
            made.kubectl(master, "create", "configmap", name, "-n", "kube-public")
            return all(f"seen-{master}" in file.read_text() for file in files)

        until(all_see_a_write, "the watches with the old certificate work")
        yield files
