"""An HTTP and an SMTP server that keep the alerts which they get."""

import email
import email.policy
import json
import socketserver
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Receiver:
    """`messages` has title and body of each; while `away`, the server refuses them."""

    def __init__(self):
        self.url = self.heartbeat = ""
        self.messages = []
        self.heartbeats = self.refusals = 0
        self.away = False

    def titles(self, part=""):
        return [title for title, _ in self.messages if part in title]

    def body(self, part):
        return next((body for title, body in self.messages if part in title), None)


@contextmanager
def _serving(server):
    server.daemon_threads = True
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    try:
        yield server.server_address[1]
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


@contextmanager
def http_receiver(host="127.0.0.1"):
    got = Receiver()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            got.heartbeats += 1
            self.answer(200)

        def do_POST(self):
            sent = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if got.away:
                got.refusals += 1
                self.answer(503)
            else:
                got.messages.append((sent.get("title", ""), sent.get("message") or sent["text"]))
                self.answer(200)

        def answer(self, code):
            self.send_response(code)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    with _serving(ThreadingHTTPServer((host, 0), Handler)) as port:
        got.url = f"json://{host}:{port}/alerts"
        got.heartbeat = f"http://{host}:{port}/alive"
        yield got


@contextmanager
def smtp_receiver(host="127.0.0.1"):
    got = Receiver()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            self.wfile.write(b"220 ready\r\n")
            for line in self.rfile:
                verb = line[:4].upper()
                if verb == b"DATA":
                    self.wfile.write(b"354 go on\r\n")
                    raw = b"".join(iter(self.rfile.readline, b".\r\n"))
                    mail = email.message_from_bytes(raw, policy=email.policy.default)
                    got.messages.append((str(mail["Subject"]), mail.get_body().get_content()))
                self.wfile.write(b"221 bye\r\n" if verb == b"QUIT" else b"250 ok\r\n")
                if verb == b"QUIT":
                    return

    with _serving(socketserver.ThreadingTCPServer((host, 0), Handler)) as port:
        query = f"smtp={host}&from=wherry@example.test&to=owner@example.test"
        got.url = f"mailto://example.test:{port}?{query}"
        yield got
