"""Run by `master_hosts.Load`: creates ConfigMaps and prints the names of those that are
acknowledged.

python master_load.py FILE-WITH-API-SERVERS PKI-DIRECTORY SECONDS-BETWEEN-WRITES
"""

import asyncio
import itertools
import sys
from pathlib import Path
from random import Random

import orjson

from wherry.api.errors import StatusError, UnavailableError
from wherry.api.kinds import CONFIG_MAP
from wherry.client.grpc_api import GrpcApi


async def main(servers: str, pki: Path, pause_s: float) -> None:
    api = GrpcApi(
        [f"file://{servers}"],
        ca=pki / "ca.crt",
        cert=pki / "admin.crt",
        key=pki / "admin.key",
        rng=Random(),
    )
    for number in itertools.count():
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"load-{number}"}}
        try:
            await api.create(CONFIG_MAP, orjson.dumps(body), "default")
        except (UnavailableError, StatusError):
            continue  # it may be there: nobody was told
        print(f"load-{number}", flush=True)
        await asyncio.sleep(pause_s)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Path(sys.argv[2]), float(sys.argv[3])))
