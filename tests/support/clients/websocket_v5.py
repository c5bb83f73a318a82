"""`exec` as the JavaScript client does it: it offers v5 and v4, and closes the command's input."""

import json
import socket
import ssl
from collections import defaultdict
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, BytesMessage, CloseConnection, Ping, Pong, Request

from wherry.client.credentials import read_pem
from wherry.client.kubeconfig import load
from wherry.client.rest_transport import _build_tls_context

OFFERED = ["v5.channel.k8s.io", "v4.channel.k8s.io"]


def execute(kubeconfig: Path, pod_path: str, command, *messages, **flags):
    """Send `messages`; return what came on each channel, the Status decoded, and if a pong came."""
    config = load(Path(kubeconfig))
    url = urlsplit(config.server)
    client = WSConnection(ConnectionType.CLIENT)
    streams = {"stdin": 1, "stdout": 1, "stderr": 1, **flags}
    target = f"{pod_path}/exec?{urlencode({'command': command, **streams}, doseq=True)}"
    credentials = config.credentials
    certificate = read_pem(credentials.certificate)
    key = read_pem(credentials.key)
    context = _build_tls_context(
        read_pem(config.ca), certificate, key, insecure=False, least=ssl.TLSVersion.TLSv1_2
    )
    headers = (
        [(b"Authorization", f"Bearer {credentials.token}".encode())] if credentials.token else []
    )
    got = defaultdict(bytes)
    channel = None
    plain = socket.create_connection((url.hostname, url.port), 120)
    with context.wrap_socket(plain, server_hostname=url.hostname) as tls:
        tls.sendall(
            client.send(Request("api", target, extra_headers=headers, subprotocols=OFFERED))
        )
        while data := tls.recv(65536):
            client.receive_data(data)
            for event in client.events():
                if isinstance(event, AcceptConnection):
                    assert event.subprotocol == OFFERED[0]
                    tls.sendall(b"".join(map(client.send, (Ping(), *messages))))
                elif isinstance(event, BytesMessage):
                    piece = bytes(event.data)
                    if channel is None:
                        channel = piece[0]
                        piece = piece[1:]
                    got[channel] += piece
                    channel = None if event.message_finished else channel
                elif isinstance(event, Pong):
                    got["pong"] = b""
                else:
                    assert isinstance(event, CloseConnection), event
                    return {**got, 3: json.loads(got[3])}
    raise AssertionError(f"the connection ended without a close frame: {got}")
