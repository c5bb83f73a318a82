"""A server and a client of each protocol that the manual names, built on the usual libraries.

    python3 protocols.py serve
    python3 protocols.py ask HOST [PORT DOMAIN]     prints "ok" or the error, by protocol, as JSON

With PORT all requests go there, as to an Ingress, for the host PROTOCOL.DOMAIN. Each stream waits
for an answer before it sends again, so a proxy that buffers a stream fails. The file runs in pods,
and imports nothing of the project.
"""

import http.client
import http.server
import json
import socket
import socketserver
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import grpc
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from websockets.sync.client import connect
from websockets.sync.server import serve

PORTS = {"http1": 8001, "http2": 8002, "grpc": 8003, "websocket": 8004, "tcp": 8005}
WORDS = (b"one", b"two", b"three" * 2000)
TIMEOUT_S = 30


def same(got, expected):
    assert got == expected, f"got {got!r:.200}"


class Http1(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).upper()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def ask_http1(address, host):
    connection = http.client.HTTPConnection(*address, timeout=TIMEOUT_S)
    for word in WORDS:
        connection.request("POST", "/", word, {"Host": host})
        answer = connection.getresponse()
        same((answer.status, answer.read()), (200, word.upper()))


def http2_events(connection, stream):
    while True:
        stream.sendall(connection.data_to_send())
        if not (data := stream.recv(65536)):
            return
        for event in connection.receive_data(data):
            if isinstance(event, events.DataReceived):
                connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            yield event


class Http2(socketserver.BaseRequestHandler):
    def handle(self):
        connection = H2Connection(H2Configuration(client_side=False))
        bodies = {}
        connection.initiate_connection()
        for event in http2_events(connection, self.request):
            if isinstance(event, events.DataReceived):
                bodies[event.stream_id] = bodies.get(event.stream_id, b"") + event.data
            elif isinstance(event, events.StreamEnded):
                connection.send_headers(event.stream_id, [(":status", "200")])
                body = bodies.pop(event.stream_id, b"").upper()
                connection.send_data(event.stream_id, body, end_stream=True)


def ask_http2(address, host):
    """All requests are in flight on one connection."""
    connection = H2Connection()
    answers = {}
    ended = 0
    connection.initiate_connection()
    for word in WORDS:
        number = connection.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":authority": host, ":path": "/"}
        connection.send_headers(number, list(head.items()))
        connection.send_data(number, word, end_stream=True)
        answers[number] = b""
    with socket.create_connection(address, TIMEOUT_S) as stream:
        for event in http2_events(connection, stream):
            if isinstance(event, events.DataReceived):
                answers[event.stream_id] += event.data
            ended += isinstance(event, events.StreamEnded | events.StreamReset)
            if ended == len(WORDS):
                break
    same(list(answers.values()), [word.upper() for word in WORDS])


def grpc_server(workers=8):
    def refuse(_, context):
        context.abort(grpc.StatusCode.NOT_FOUND, "no such word")

    methods = {
        "One": grpc.unary_unary_rpc_method_handler(lambda word, _: word.upper()),
        "Down": grpc.unary_stream_rpc_method_handler(lambda word, _: iter([word] * 100)),
        "Up": grpc.stream_unary_rpc_method_handler(lambda words, _: b"".join(words)),
        "Both": grpc.stream_stream_rpc_method_handler(lambda words, _: map(bytes.upper, words)),
        "Refuse": grpc.unary_unary_rpc_method_handler(refuse),
    }
    handlers = [grpc.method_handlers_generic_handler("E", methods)]
    return grpc.server(ThreadPoolExecutor(workers), handlers)


def ask_grpc(address, host):
    options = [("grpc.default_authority", host)]
    target = f"ipv4:{socket.gethostbyname(address[0])}:{address[1]}"
    with grpc.insecure_channel(target, options) as channel:
        check_grpc(channel)


def check_grpc(channel):
    large = b"x" * 1_000_000  # more than a window of HTTP/2
    same(channel.unary_unary("/E/One")(large, TIMEOUT_S), large.upper())
    same(list(channel.unary_stream("/E/Down")(b"a", TIMEOUT_S)), [b"a"] * 100)
    same(channel.stream_unary("/E/Up")(iter(WORDS), TIMEOUT_S), b"".join(WORDS))
    sent = SimpleQueue()
    answers = channel.stream_stream("/E/Both")(iter(sent.get, None), TIMEOUT_S)
    for word in WORDS:
        sent.put(word)
        same(next(answers), word.upper())
    sent.put(None)
    same(list(answers), [])
    refusal = channel.unary_unary("/E/Refuse").future(b"", TIMEOUT_S).exception()
    same((refusal.code(), refusal.details()), (grpc.StatusCode.NOT_FOUND, "no such word"))


def websocket(connection):
    connection.send(b"hello")
    for word in connection:
        connection.send(word.upper())


def ask_websocket(address, host):
    stream = socket.create_connection(address, TIMEOUT_S)
    with connect(f"ws://{host}/", sock=stream, open_timeout=TIMEOUT_S) as connection:
        same(connection.recv(TIMEOUT_S), b"hello")
        for word in WORDS:
            connection.send(word)
            same(connection.recv(TIMEOUT_S), word.upper())


class Tcp(socketserver.StreamRequestHandler):
    """Speaks first, and once more after the client has closed its half."""

    def handle(self):
        self.wfile.write(b"hello\n")
        for line in self.rfile:
            self.wfile.write(line.upper())
        self.wfile.write(b"bye")


def ask_tcp(address, _):
    with socket.create_connection(address, TIMEOUT_S) as stream, stream.makefile("rb") as lines:
        same(lines.readline(), b"hello\n")
        for word in WORDS:
            stream.sendall(word + b"\n")
            same(lines.readline(), word.upper() + b"\n")
        stream.shutdown(socket.SHUT_WR)
        same(lines.read(), b"bye")


CLIENTS = {
    "http1": ask_http1,
    "http2": ask_http2,
    "grpc": ask_grpc,
    "websocket": ask_websocket,
    "tcp": ask_tcp,
}


def serve_all():
    rpc = grpc_server()
    rpc.add_insecure_port(f"0.0.0.0:{PORTS['grpc']}")
    rpc.start()
    for server in (
        serve(websocket, "", PORTS["websocket"]),
        socketserver.ThreadingTCPServer(("", PORTS["http2"]), Http2),
        socketserver.ThreadingTCPServer(("", PORTS["tcp"]), Tcp),
        socketserver.ThreadingTCPServer(("", PORTS["http1"]), Http1),
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
    rpc.wait_for_termination()


def ask_all(host, port=None, domain=""):
    results = {}
    for name, client in CLIENTS.items():
        if port and name == "tcp":  # an Ingress carries only HTTP
            continue
        address = (host, int(port or PORTS[name]))
        try:
            client(address, f"{name}.{domain}" if port else f"{host}:{address[1]}")
            results[name] = "ok"
        except Exception as error:  # each library has errors of its own
            results[name] = repr(error)[:400]
    return results


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve_all()
    else:
        print(json.dumps(ask_all(*sys.argv[2:])))
