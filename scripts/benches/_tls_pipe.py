"""Sends standard input over TLS (`HOST PORT`), or listens and writes it out (`HOST PORT PEM`)."""

import os
import shutil
import socket
import ssl
import sys

if __name__ == "__main__":
    host, port, *pem = sys.argv[1:]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if pem else ssl.PROTOCOL_TLS_CLIENT)
    if pem:
        context.load_cert_chain(pem[0])
        context.num_tickets = 0  # the sender reads nothing, and unread bytes would reset its end
        plain = socket.create_server((host, int(port))).accept()[0]
        with context.wrap_socket(plain, server_side=True) as tls:
            shutil.copyfileobj(tls.makefile("rb"), sys.stdout.buffer, 1 << 16)
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with context.wrap_socket(socket.create_connection((host, int(port)))) as tls:
            while data := os.read(0, 1 << 16):
                tls.sendall(data)
