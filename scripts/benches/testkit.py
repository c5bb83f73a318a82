"""The test kit's first cluster and each further one, beside a start of etcd and kube-apiserver.

The two programs are started as controller-runtime's envtest starts them, one after the other, and
count as started when /healthz answers. They are looked for in $KUBEBUILDER_ASSETS, on PATH, and
where `scripts/programs` installs. A cluster of the kit counts when it has listed its three nodes.
A fork over the socket is timed by this script as the child of `wherry test`.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from _report import Report, cpu_s

from comparelib import servers
from wherry.testing import Client, Cluster
from wherry.testing.credentials import Pki

FIRST = """
from wherry.testing import Cluster
with Cluster() as template, template.fork() as cluster:
    print(len(cluster.get("nodes")), flush=True)
"""
"""What pytest does before its first test; the interpreter's own start is counted, too."""


def kubernetes(directory: Path) -> tuple[float, float]:
    """Return the wall and CPU seconds of one start; certificates are made beforehand."""
    files = Pki(directory).issue_tls_files("apiserver")
    servers.skips_fsync()  # asks etcd, once
    began = time.perf_counter()
    with servers.kubernetes(directory, files) as server:
        return time.perf_counter() - began, sum(map(cpu_s, server.pids))


def first_cluster() -> tuple[float, float]:
    """Return the wall seconds until it answers, and the CPU seconds of all processes."""
    before = os.times()
    began = time.perf_counter()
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


def fork_over_socket() -> float:
    """Return the wall seconds from connecting until a fork answers."""
    began = time.perf_counter()
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answers:
        connection.connect(os.environ["WHERRY_TEST_SOCKET"])
        connection.sendall(b'{"call": "fork"}\n')
        with Client(json.loads(answers.readline())["result"]["kubeconfig"]) as client:
            if len(client.request("GET", "/api/v1/nodes")["items"]) != 3:
                raise SystemExit("a fork lacks its nodes")
            took_s = time.perf_counter() - began
        connection.sendall(b'{"call": "close"}\n')
        answers.readline()
    return took_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--starts", type=int, default=5, help="figures are medians of so many")
    parser.add_argument("--as-child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.as_child:
        print(median(fork_over_socket() for _ in range(10 * options.starts)))
        return 0
    for name in ("etcd", "kube-apiserver"):
        print(
            subprocess.check_output([servers.program(name), "--version"], text=True).splitlines()[0]
        )
    with Cluster() as template:  # also compiles the bytecode, as pip does when it installs
        forks = [further_cluster(template) for _ in range(10 * options.starts)]
    child = [sys.executable, __file__, "--as-child", f"--starts={options.starts}"]
    socket_s = float(subprocess.check_output([sys.executable, "-m", "wherry.cli", "test", *child]))
    theirs = []
    ours = []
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
    report.add("fork over the socket: start", socket_s * 1000, "ms")
    report.add("first cluster / etcd and kube-apiserver", first_s / peer_s, "x", "<= 0.43")
    report.add("further cluster / etcd and kube-apiserver", fork_s / peer_s, "x", "<= 0.012")
    report.add("fork over the socket / further cluster", socket_s / fork_s, "x", "<= 1.8")
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
