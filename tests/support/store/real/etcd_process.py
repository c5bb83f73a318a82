"""Members of a real etcd, Debian's, with certificates; used like `store_process.Processes`."""

import asyncio
import os
import subprocess
from random import Random

from support.store.real.process import Processes
from wherry.api.errors import UnavailableError
from wherry.store.etcd.client import EtcdStore
from wherry.store.kv import Range


class EtcdProcesses(Processes):
    """One cluster; its members have names, hosts, ports and certificates as those of our store."""

    def start(self, name: str) -> None:
        cluster = ",".join(f"{n}=http://{self.peer(n)}" for n in self.names)
        client = f"https://{self.etcd(name)}"
        peer = f"http://{self.peer(name)}"
        tls = self.tls(name)
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [
                    *(*self.hosts[name].enter, "etcd", "--name", name, "--log-level", "error"),
                    *("--data-dir", str(self.data(name)), "--initial-cluster", cluster),
                    *("--listen-client-urls", client, "--advertise-client-urls", client),
                    *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                    *("--cert-file", str(tls.cert), "--key-file", str(tls.key)),
                    *("--trusted-ca-file", str(tls.ca), "--client-cert-auth"),
                    *self._flags,
                ],
                stderr=log,
                stdout=log,
                env={**os.environ, "ETCD_UNSUPPORTED_ARCH": "arm64"},
            )

    def pinned(self, name: str, *, timeout_s: float = 10.0) -> EtcdStore:  # type: ignore[override]  # the same verbs
        """Return a client that asks this member only."""
        return EtcdStore([self.etcd(name)], Random(), tls=self.tls("admin"), timeout_s=timeout_s)

    def client(self, first: str | None = None, *, timeout_s: float = 10.0) -> EtcdStore:  # type: ignore[override]  # the same verbs
        """Return a client that prefers a member."""
        names = sorted(self.names, key=lambda name: name != first)
        addresses = [self.etcd(name) for name in names]
        return EtcdStore(addresses, Random(), tls=self.tls("admin"), timeout_s=timeout_s)

    async def member_ready(self, name: str, within_s: float = 90) -> None:
        """Wait until a member answers what takes a majority."""
        store = self.pinned(name, timeout_s=2)
        try:
            async with asyncio.timeout(within_s):
                while True:
                    try:
                        await store.range(Range(b"/"))
                    except UnavailableError:
                        continue
                    return
        except TimeoutError as error:
            raise AssertionError(f"{name}: {self.log(name)[-2000:]}") from error
        finally:
            await store.close()

    async def ready(self, within_s: float = 90) -> None:
        """Wait until every member answers."""
        for name in self.names:
            await self.member_ready(name, within_s)
