"""A conversion webhook on loopback, for any generated schema.

Names say how a field is converted: `aOld` of v1 is `aNew` in v2, at any depth, and `spec.moved` of
v1 is `spec.box.moved`.
"""

import ssl
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import orjson

from comparelib.case import Object
from wherry.pki.tls import TlsFiles


def renamed(value: Any, old: str, new: str) -> Any:
    """Return a value or a schema with `new` in place of `old` in the names of its fields."""
    if isinstance(value, dict):
        return {name.replace(old, new): renamed(item, old, new) for name, item in value.items()}
    return [renamed(item, old, new) for item in value] if isinstance(value, list) else value


def convert(obj: Object, api_version: str) -> Object:
    """Convert an object of one version to the other."""
    upwards = api_version.endswith("/v2")
    out: Object = renamed(obj, "Old", "New") if upwards else renamed(obj, "New", "Old")
    spec = out.get("spec") or {}
    if upwards and "moved" in spec:
        spec["box"] = {"moved": spec.pop("moved")}
    elif not upwards:
        spec.update(spec.pop("box", None) or {})
    return out | {"apiVersion": api_version, "metadata": obj.get("metadata", {})}


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):  # the API servers are killed
            super().handle()

    def do_POST(self) -> None:
        review = orjson.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        review["response"] = {
            "uid": request["uid"],
            "result": {"status": "Success"},
            "convertedObjects": [
                convert(obj, request["desiredAPIVersion"]) for obj in request["objects"]
            ],
        }
        body = orjson.dumps(review)
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def serving(files: TlsFiles) -> Iterator[Object]:
    """Run the webhook; yield its `clientConfig`."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.cert, files.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.socket = tls.wrap_socket(
            server.socket, server_side=True, do_handshake_on_connect=False
        )
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {
                "url": f"https://127.0.0.1:{server.server_port}/",
                "caBundle": b64encode(files.ca.read_bytes()).decode(),
            }
        finally:
            server.shutdown()
