"""An API server process beside each member of a store on loopback, wired as `wherry up` does."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path

from support import forks
from support.ports import claim
from support.store.real.etcd_process import EtcdProcesses
from support.store.real.process import Processes, write_pair
from wherry.api.errors import WherryError
from wherry.client.clock import SystemClock
from wherry.client.credentials import StaticCredentials
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.pki.certificates import issue
from wherry.pki.subject import Subject


class Masters:
    """`api[NAME]` is an administrator's client of the API server beside the member NAME."""

    def __init__(self, stores: Processes) -> None:
        self.stores = stores
        self.servers: dict[str, forks.Process] = {}
        self.ports = {name: claim(2) for name in stores.names}
        subject = Subject("system:apiserver", ("system:masters",), ("127.0.0.1",), server=True)
        pair = issue(stores.ca, subject, now_s=SystemClock().now())
        write_pair(stores.directory, "apiserver", pair)
        self.api = {name: RestApi(self.config(name), timeout_s=120) for name in stores.names}

    def config(self, name: str, user: str = "admin") -> ClientConfig:
        files = self.stores.tls(user)
        credentials = StaticCredentials(certificate=files.cert, key=files.key)
        return ClientConfig(f"https://127.0.0.1:{self.ports[name][0]}", files.ca, credentials)

    def history(self, name: str) -> Path:
        return self.stores.directory / f"{name}-history"

    def start(self, name: str, *flags: str, python: str | Path = sys.executable) -> None:
        stores = self.stores
        tls = self.stores.tls("apiserver")
        endpoints = [stores.socket(name), *(stores.rpc(n) for n in stores.names if n != name)]
        if isinstance(stores, EtcdProcesses):  # with TLS, so not on 127.0.0.1
            endpoints = [f"etcd://{stores.etcd(n)}" for n in stores.names]
        secure, grpc = map(str, self.ports[name])
        with (stores.directory / f"{name}-apiserver.log").open("ab") as log:
            self.servers[name] = forks.popen(
                [
                    *(python, "-m", "wherry.cli", "apiserver", "--store", ",".join(endpoints)),
                    *("--advertise-address", "127.0.0.1", "--bind-address", "127.0.0.1"),
                    *("--secure-port", secure, "--grpc-port", grpc, "--health-port", "0"),
                    *("--tls-cert-file", str(tls.cert), "--tls-private-key-file", str(tls.key)),
                    *("--client-ca-file", str(tls.ca), *flags),
                ],
                stdout=log,
                stderr=log,
            )

    def log(self, name: str) -> str:
        return (self.stores.directory / f"{name}-apiserver.log").read_text()

    async def ready(self, name: str) -> None:
        """Wait until the API server has the namespace `default`."""
        async with asyncio.timeout(180):
            while True:
                assert self.servers[name].poll() is None, self.log(name)
                with contextlib.suppress(WherryError):
                    await self.api[name].request("GET", "/readyz")
                    await self.api[name].request("GET", "/api/v1/namespaces/default")
                    return
                await asyncio.sleep(0.1)

    def kill(self, name: str) -> None:
        server = self.servers.pop(name)
        server.kill()
        server.wait(timeout=60)


@contextlib.asynccontextmanager
async def masters(stores: Processes) -> AsyncIterator[Masters]:
    """Start the stores, and end everything with the block; the caller starts the API servers."""
    made = Masters(stores)
    try:
        stores.start_all()
        yield made
    finally:
        for api in made.api.values():
            await api.close()
        for name in [*made.servers]:
            made.kill(name)
        stores.close()
