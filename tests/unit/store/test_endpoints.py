"""Which store a client asks, as stores come and go."""

import asyncio
from pathlib import Path

from support import virtual_loop
from wherry.client.endpoints import format_endpoints
from wherry.store.rpc.channel import StoreEndpoints
from wherry.store.rpc.framed_connections import SocketNetwork

LOCAL = "unix:///run/store.sock"


def test_store_added_later_is_used_when_the_local_one_fails(tmp_path: Path) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        others = tmp_path / "stores"
        others.write_bytes(b"")
        endpoints = StoreEndpoints([LOCAL, f"file://{others}"], SocketNetwork())
        others.write_bytes(format_endpoints(["10.0.0.2:2381"]))
        assert endpoints.pick(loop.time()) == LOCAL
        endpoints.mark_failed(LOCAL)
        assert endpoints.pick(loop.time()) == "10.0.0.2:2381"
        others.write_bytes(format_endpoints(["10.0.0.3:2381"]))
        endpoints.mark_failed("10.0.0.2:2381")
        assert endpoints.pick(loop.time()) == "10.0.0.3:2381"
        await asyncio.sleep(2)
        assert endpoints.pick(loop.time()) == LOCAL

    virtual_loop.run(main())
