"""Three stores and three members of etcd, each on a host of its own, and etcdctl for both."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from _report import wait_until

from lablib.shell import attempt
from lablib.slow.disk import slow_disk_wrapper
from lablib.slow.link import BridgePort, LinkShape
from support.store.real.hosts import Hosts, hosts
from support.store.real.process import Processes

_SNAPSHOTS = ("--snapshot-count", "100")


class Cluster:
    """Three of Wherry's stores with default timeouts, on three of the hosts `among`."""

    def __init__(self, among: Hosts, places: tuple[str, ...]) -> None:
        self.names = ("m1", "m2", "m3")
        where = dict(zip(self.names, places, strict=True))
        self._ports = {name: BridgePort(among.bridge_netns, host) for name, host in where.items()}
        self.members = Processes(
            3, flags=_SNAPSHOTS, hosts={name: among.hosts[host] for name, host in where.items()}
        )

    def disk_delays(self, name: str) -> Path:
        """Return the file that says how slow a member's disk is."""
        return self.members.directory / f"{name}-delays.json"

    def start(self, name: str) -> None:
        wrapper = slow_disk_wrapper(self.disk_delays(name))
        self.members.wrapper = (*wrapper, sys.executable, "-m", "wherry.cli")
        self.members.start(name)

    def close(self) -> None:
        self.heal()
        self.members.close()

    def slow_down(self, shape: LinkShape, *names: str) -> None:
        for name in names or self.names:
            self._ports[name].slow_down(shape)

    def heal(self) -> None:
        for port in self._ports.values():
            port.restore()

    def etcdctl(self, name: str, *arguments: str, stdin: str | None = None) -> str | None:
        """Ask a member from its own host; None if that fails."""
        tls = self.members.tls("admin")
        host = self.members.hosts[name]
        command = [
            *(*host.enter, "etcdctl", f"--endpoints=https://{self.members.etcd(name)}"),
            *(f"--cacert={tls.ca}", f"--cert={tls.cert}", f"--key={tls.key}"),
            *("--command-timeout=30s", *arguments),
        ]
        done = attempt(command, stdin=stdin, env=os.environ | {"ETCDCTL_API": "3"})
        return None if done.returncode else done.stdout

    def put_s(self, name: str, key: str, value: str) -> float | None:
        began = time.perf_counter()
        return time.perf_counter() - began if self.etcdctl(name, "put", key, stdin=value) else None

    def roles(self) -> list[str]:
        """Wait until the running members serve; return their names, the leader's first."""
        running = list(self.members.processes)
        wait_until(
            lambda: all(self.etcdctl(name, "get", "x") is not None for name in running),
            within_s=90,
            what="a leader",
        )
        statuses = {name: self._status(name) for name in running}
        return sorted(
            running, key=lambda n: statuses[n].get("leader") != statuses[n]["header"]["member_id"]
        )

    def term(self) -> int:
        return int(self._status(self.roles()[0])["raftTerm"])

    def _status(self, name: str) -> Any:
        text = self.etcdctl(name, "endpoint", "status", "--write-out=json")
        if text is None:
            raise SystemExit(f"{name} does not answer:\n{self.members.log(name)}")
        return json.loads(text)[0]["Status"]


class EtcdCluster(Cluster):
    """Debian's etcd with its default timeouts, pre-vote and TLS, under the same names and ports."""

    def start(self, name: str) -> None:
        members = self.members
        tls = self.members.tls(name)
        client = f"https://{members.etcd(name)}"
        peer = f"https://{members.peer(name)}"
        everyone = ",".join(f"{each}=https://{members.peer(each)}" for each in self.names)
        files = {"cert-file": tls.cert, "key-file": tls.key, "trusted-ca-file": tls.ca}
        command = [
            *(*members.hosts[name].enter, *slow_disk_wrapper(self.disk_delays(name))),
            *("etcd", "--pre-vote", *_SNAPSHOTS),
            *(
                f"--name={name}",
                f"--data-dir={members.data(name)}",
                f"--initial-cluster={everyone}",
            ),
            *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            *(f"--{kind}{flag}={file}" for flag, file in files.items() for kind in ("", "peer-")),
        ]
        with (members.directory / f"{name}.log").open("ab") as log:
            members.processes[name] = subprocess.Popen(
                command, stdout=log, stderr=log, start_new_session=True
            )


@contextmanager
def both_clusters() -> Iterator[list[Cluster]]:
    """Start Wherry's cluster and etcd's."""
    with (
        hosts(6) as made,
        closing(Cluster(made, made.names[:3])) as ours,
        closing(EtcdCluster(made, made.names[3:])) as theirs,
    ):
        for cluster in (ours, theirs):
            for name in cluster.names:
                cluster.start(name)
            cluster.roles()
        yield [ours, theirs]
