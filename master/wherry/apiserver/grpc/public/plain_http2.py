"""Answers an HTTP/2 client that does not speak gRPC with status 505 and a reason. Pure.

A client that offers only `h2` is taken for gRPC. grpcio resets the stream of its `GET`, and answers
its `DELETE` with status 200 and an error in a header that the client does not know. So grpcio's
first answer on a connection is replaced, unless the client has named gRPC's content type.

That needs no decoder. A connection's first request cannot refer to earlier headers, so it spells
`application/grpc` out, either plainly or in HPACK's fixed Huffman code.
Sources: RFC 9113 (frames), RFC 7541 (headers).
"""

from typing import Final

import orjson

_HEADER_BYTES: Final = 9
_DATA = 0
_HEADERS = 1
_RST_STREAM = 3
_GOAWAY = 7
_END_STREAM = 1
_END_HEADERS = 4
_NO_ERROR: Final = bytes(4)
_GRPC: Final = b"application/grpc"
_GRPC_HUFFMAN: Final = bytes.fromhex("1d75d0620d263d4c4d6564")
_CONNECTION: Final = bytes(4)
_NO_DYNAMIC_TABLE: Final = b"\x20"
_STATUS: Final = {
    "kind": "Status",
    "apiVersion": "v1",
    "metadata": {},
    "status": "Failure",
    "message": "this server speaks only gRPC over HTTP/2: use HTTP/1.1 for REST",
    "code": 505,
}


class PlainHttp2Refusal:
    """Watches one connection until it `is_grpc`, or `is_refused` and must be closed."""

    def __init__(self) -> None:
        self.is_grpc = False
        self.is_refused = False
        self._request_tail = b""
        self._partial_frame = b""

    def note_request(self, data: bytes) -> None:
        """Look for gRPC's content type in the client's next bytes."""
        if not self.is_grpc:
            data = self._request_tail + data
            self.is_grpc = _GRPC in data or _GRPC_HUFFMAN in data
            self._request_tail = data[-len(_GRPC) :]

    def rewrite_reply(self, data: bytes) -> bytes:
        """Return what the client gets in the place of grpcio's next bytes."""
        data = self._partial_frame + data
        self._partial_frame = b""
        if self.is_grpc:
            return data
        start = 0
        while (end := start + _HEADER_BYTES + int.from_bytes(data[start : start + 3])) <= len(data):
            kind = data[start + 3]
            stream = data[start + 5 : start + _HEADER_BYTES]
            if kind in (_HEADERS, _RST_STREAM):
                self.is_refused = True
                return data[:start] + _refusal(stream)
            start = end
        self._partial_frame = data[start:]
        return data[:start]


def _refusal(stream: bytes) -> bytes:
    headers = _literal(b":status", b"505") + _literal(b"content-type", b"application/json")
    return (
        _frame(_HEADERS, _END_HEADERS, stream, _NO_DYNAMIC_TABLE + headers)
        + _frame(_DATA, _END_STREAM, stream, orjson.dumps(_STATUS))
        + _frame(_GOAWAY, 0, _CONNECTION, stream + _NO_ERROR)
    )


def _literal(name: bytes, value: bytes) -> bytes:
    return bytes([0, len(name), *name, len(value), *value])


def _frame(kind: int, flags: int, stream: bytes, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream + payload
