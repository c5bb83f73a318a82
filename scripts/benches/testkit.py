"""The test kit's first cluster and each further one, beside a start of etcd and kube-apiserver.

The two programs are started as controller-runtime's envtest starts them, one after the other, and
count as started when /healthz answers. They are looked for in $KUBEBUILDER_ASSETS, on PATH, and
where `scripts/programs` installs. A cluster of the kit counts when it has listed its three nodes.
"""

import argparse
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from _report import Report, cpu_s, wait_until

from wherry.testing import Cluster
from wherry.testing.credentials import Pki

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
FOLDERS = (
    os.environ.get("KUBEBUILDER_ASSETS", ""),
    os.environ.get("PATH", ""),
    str(CACHE / "wherry" / "conda-forge" / "bin"),
)
FIRST = """
from wherry.testing import Cluster
with Cluster() as template, template.fork() as cluster:
    print(len(cluster.get("nodes")), flush=True)
"""
"""What pytest does before its first test; the interpreter's own start is counted, too."""


def program(name: str) -> str:
    found = shutil.which(name, path=os.pathsep.join(filter(None, FOLDERS)))
    if found is None:
        raise SystemExit(
            f"{name} is missing: name its folder in KUBEBUILDER_ASSETS (conda-forge has "
            "kubernetes-server and etcd)"
        )
    with Path(found).open("rb") as file:
        if b"wherry.testing.envtest" in file.read(4096):
            raise SystemExit(f"{found} is Wherry's stand-in: name the real one's folder instead")
    return found


def free_ports(count: int) -> list[int]:
    with ExitStack() as held:
        servers = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in servers]


@contextmanager
def healthy(argv: list[str], url: str, tls: ssl.SSLContext | None, log: Path) -> Iterator[int]:
    """Run a program; yield its pid once `url` answers 200."""
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    )

    def answers() -> bool:
        if process.poll() is not None:
            raise SystemExit(f"{argv[0]} has ended:\n{log.read_text()[-2000:]}")
        try:
            opener.open(url, timeout=5).close()
        except OSError:
            return False
        return True

    with log.open("wb") as output, subprocess.Popen(argv, stdout=output, stderr=output) as process:
        try:
            wait_until(answers, within_s=120, what=url)
            yield process.pid
        finally:
            process.kill()


def kubernetes(directory: Path) -> tuple[float, float]:
    """Return the wall and CPU seconds of one start; certificates are made beforehand."""
    pki, (client, peer, secure) = Pki(directory), free_ports(3)
    files, store = pki.files("apiserver"), f"http://127.0.0.1:{client}"
    etcd = [
        program("etcd"),
        f"--data-dir={directory / 'etcd'}",
        f"--listen-client-urls={store}",
        f"--advertise-client-urls={store}",
        f"--listen-peer-urls=http://127.0.0.1:{peer}",
    ]
    options = subprocess.run([etcd[0], "--help"], capture_output=True, text=True, check=False)
    etcd += ["--unsafe-no-fsync=true"] * ("unsafe-no-fsync" in options.stdout + options.stderr)
    apiserver = [
        program("kube-apiserver"),
        f"--etcd-servers={store}",
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={secure}"),
        "--endpoint-reconciler-type=none",  # it would refuse a loopback address
        *(f"--tls-cert-file={files.cert}", f"--tls-private-key-file={files.key}"),
        f"--client-ca-file={files.ca}",
        f"--service-account-key-file={files.cert}",
        f"--service-account-signing-key-file={files.key}",
        "--service-account-issuer=https://kubernetes.default.svc",
        *("--service-cluster-ip-range=10.0.0.0/24", "--authorization-mode=RBAC"),
    ]
    tls, health = ssl.create_default_context(cafile=files.ca), f"https://127.0.0.1:{secure}/healthz"
    began = time.perf_counter()
    with (
        healthy(etcd, f"{store}/health", None, directory / "etcd.log") as first,
        healthy(apiserver, health, tls, directory / "apiserver.log") as second,
    ):
        return time.perf_counter() - began, cpu_s(first) + cpu_s(second)


def first_cluster() -> tuple[float, float]:
    """Return the wall seconds until it answers, and the CPU seconds of all processes."""
    before, began = os.times(), time.perf_counter()
    with subprocess.Popen([sys.executable, "-P", "-c", FIRST], stdout=subprocess.PIPE) as process:
        if process.stdout is None or process.stdout.readline() != b"3\n":
            raise SystemExit("the first cluster did not start")
        took_s = time.perf_counter() - began
    return took_s, sum(os.times()[2:4]) - sum(before[2:4])


def further_cluster(template: Cluster) -> tuple[float, float]:
    """Return the wall seconds until a fork answers, and those of its end."""
    began = time.perf_counter()
    with template.fork() as cluster:
        if len(cluster.get("nodes")) != 3:
            raise SystemExit("a fork lacks its nodes")
        answered = time.perf_counter()
    return answered - began, time.perf_counter() - answered


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--starts", type=int, default=5, help="figures are medians of so many")
    options = parser.parse_args()
    for name in ("etcd", "kube-apiserver"):
        print(subprocess.check_output([program(name), "--version"], text=True).splitlines()[0])
    with Cluster() as template:  # also compiles the bytecode, as pip does when it installs
        forks = [further_cluster(template) for _ in range(10 * options.starts)]
    theirs, ours = [], []
    for _ in range(options.starts):
        with tempfile.TemporaryDirectory(prefix="wherry-bench-") as directory:
            theirs.append(kubernetes(Path(directory)))
        ours.append(first_cluster())
    (peer_s, peer_cpu_s), (first_s, first_cpu_s), (fork_s, end_s) = (
        map(median, zip(*runs, strict=True)) for runs in (theirs, ours, forks)
    )
    report = Report("testkit")
    report.add("etcd and kube-apiserver: start", peer_s, "s")
    report.add("etcd and kube-apiserver: CPU", peer_cpu_s, "s")
    report.add("first cluster: start", first_s, "s")
    report.add("first cluster: CPU", first_cpu_s, "s")
    report.add("further cluster: start", fork_s * 1000, "ms")
    report.add("further cluster: end", end_s * 1000, "ms")
    report.add("first cluster / etcd and kube-apiserver", first_s / peer_s, "", "<= 0.5")
    report.add("further cluster / etcd and kube-apiserver", fork_s / peer_s, "", "<= 0.02")
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
