"""A gRPC client of the API servers for a process in a pod.

The Service `kubernetes` has only the REST port. The pod asks there for the masters' addresses and
their gRPC port, and keeps them in the file that the client reads when a server fails.
"""

import asyncio
import logging
import ssl
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from random import Random
from typing import Any, Final

import orjson

from wherry.api.errors import ConfigError
from wherry.api.kinds import CONFIG_MAP, ENDPOINTS
from wherry.client.endpoints import FILE, format_endpoints
from wherry.client.grpc_api import GrpcApi
from wherry.process.files import atomic_write
from wherry.process.text import read_text

log = logging.getLogger(__name__)
_REFRESH_S: Final = 60.0
_RETRY_S: Final = 1.0


class InCluster:
    """`account` is the directory with `token` and `ca.crt`; `masters` the file to keep."""

    def __init__(self, environment: Mapping[str, str], account: Path, masters: Path) -> None:
        self._host = environment.get("KUBERNETES_SERVICE_HOST", "")
        port = environment.get("KUBERNETES_SERVICE_PORT", "")
        if not self._host or not port.isdecimal():
            raise ConfigError(
                "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: this command "
                "runs in a pod, which 'wherry up --ingress' starts"
            )
        self._port = int(port)
        self._account = account
        self._masters = masters

    async def connect(self, rng: Random) -> GrpcApi:
        """Return a client, as soon as the masters are known."""
        while not self._masters.exists() and not await asyncio.to_thread(self._find_masters):  # noqa: ASYNC110
            await asyncio.sleep(_RETRY_S)
        ca = self._account / "ca.crt"
        return GrpcApi([f"{FILE}{self._masters}"], ca=ca, token=self._token(), rng=rng)

    async def refresh(self, api: GrpcApi) -> None:
        """Keep the client's token and list of masters current, until cancelled."""
        while True:
            await asyncio.sleep(_REFRESH_S)
            api.use_token(self._token())
            await asyncio.to_thread(self._find_masters)

    def _token(self) -> str:
        return read_text(self._account / "token").strip()

    def _find_masters(self) -> bool:
        try:
            info = self._get(CONFIG_MAP.path("kube-public", "cluster-info"))
            port = info["metadata"].get("annotations", {}).get("wherry.io/grpc-port", 6444)
            subsets = self._get(ENDPOINTS.path("default", "kubernetes")).get("subsets", ())
            found = [each["ip"] for subset in subsets for each in subset.get("addresses", ())]
            hosts = found or [self._host]  # a master on loopback publishes no address
            self._masters.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            atomic_write(self._masters, format_endpoints([f"{host}:{port}" for host in hosts]))
        except (OSError, HTTPException) as error:
            log.warning("cannot find the API servers: %s", error)
            return False
        return True

    def _get(self, path: str) -> Any:
        headers = {"Authorization": f"Bearer {self._token()}"}
        tls = ssl.create_default_context(cafile=self._account / "ca.crt")
        with closing(HTTPSConnection(self._host, self._port, timeout=5, context=tls)) as server:
            server.request("GET", path, headers=headers)
            answer = server.getresponse()
            if answer.status != 200:
                raise HTTPException(f"GET {path}: {answer.status} {answer.reason}")
            return orjson.loads(answer.read())
