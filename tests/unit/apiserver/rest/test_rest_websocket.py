"""The frames of a log over a WebSocket, and handshakes that are refused."""

import asyncio
from collections.abc import AsyncGenerator

import pytest

from support.virtual_loop import run
from wherry.api.errors import BadRequestError
from wherry.apiserver.rest.websocket import WebSocketStream
from wherry.http.message import RemoteClient, Request, StreamingResponse, Upgrade


def request(
    protocol: str = "", key: str = "dGhlIHNhbXBsZSBub25jZQ==", version: str = "13"
) -> Request:
    given = {"protocol": protocol, "key": key, "version": version}
    headers = {f"sec-websocket-{name}": value for name, value in given.items()}
    return Request("GET", "/", headers, [], b"", RemoteClient(), upgrade=True)


class SilentClient:
    sent = b""

    async def read(self) -> bytes:
        return await asyncio.Future[bytes]()

    async def write(self, data: bytes) -> None:
        self.sent += data


@pytest.mark.parametrize(
    ("offered", "frames"),
    [
        ("", b"\x82\x00\x82\x03hi\n"),
        ("other, binary.k8s.io", b"\x82\x00\x82\x03hi\n"),
        ("base64url.bearer.authorization.k8s.io.dA, base64.binary.k8s.io", b"\x81\x00\x81\x04aGkK"),
    ],
)
def test_websocket_log_is_an_empty_frame_then_data_then_close(offered: str, frames: bytes) -> None:
    client = SilentClient()

    async def log() -> AsyncGenerator[bytes, None]:
        yield b"hi\n"

    async def story() -> None:
        reply = WebSocketStream(request(offered), watch=False).upgrade_reply(
            StreamingResponse(log())
        )
        assert isinstance(reply, Upgrade)
        await reply.run(client)

    run(story())
    head, _, rest = client.sent.partition(b"\r\n\r\n")
    assert b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in head  # RFC 6455's example
    assert head.decode().partition("Sec-WebSocket-Protocol: ")[2] == offered.rpartition(" ")[2]
    assert rest == frames + b"\x88\x02\x03\xe8"


@pytest.mark.parametrize("asked", [request("other"), request(key=""), request(version="8")])
def test_invalid_websocket_handshake_is_a_bad_request(asked: Request) -> None:
    with pytest.raises(BadRequestError):
        WebSocketStream(asked, watch=False)
