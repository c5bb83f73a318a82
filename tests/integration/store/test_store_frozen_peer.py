"""The kernel of a frozen store goes on acknowledging bytes, which is no sign of life."""

import asyncio
import socket

from wherry.store.rpc import messages
from wherry.store.rpc.channel import Channel
from wherry.store.rpc.framed_connections import _Stream


def test_later_requests_do_not_put_off_a_deadline():
    async def main(address):
        loop = asyncio.get_running_loop()
        channel = Channel()
        _, stream = await loop.create_connection(lambda: _Stream(lambda _: channel), *address)
        channel.attach(stream)
        first = channel.send_request(messages.Status, loop.time() + 0.3)
        for _ in range(5):
            channel.send_request(lambda n: messages.Propose(n, bytes(5000)), loop.time() + 60)
            await asyncio.wait([first], timeout=0.3)
        assert isinstance(first.exception(), TimeoutError)
        channel.close()
        await asyncio.sleep(0)

    with socket.create_server(("127.0.0.1", 0)) as never_reads:
        asyncio.run(main(never_reads.getsockname()))
