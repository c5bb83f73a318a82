"""Run on a machine: prints the addresses at which TLS accepts a client's certificate.

python tls_probe.py PKI-DIRECTORY HOST:PORT...

It verifies no server, like someone who has a leaked kubeconfig. With TLS 1.3 a refusal comes after
the client's handshake has ended, so the probe reads once.
"""

import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor

SILENT_S = 5.0


def accepts(address: str) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(f"{sys.argv[1]}/admin.crt", f"{sys.argv[1]}/admin.key")
    context.set_alpn_protocols(["h2", "http/1.1"])
    host, _, port = address.partition(":")
    with socket.create_connection((host, int(port)), 60) as plain:  # a closed port is an error
        try:
            with context.wrap_socket(plain) as tls:
                tls.settimeout(SILENT_S)
                return bool(tls.recv(1))
        except TimeoutError:
            return True
        except OSError:
            return False


if __name__ == "__main__":
    with ThreadPoolExecutor(len(sys.argv)) as threads:
        answers = threads.map(accepts, sys.argv[2:])
    print(*(address for address, yes in zip(sys.argv[2:], answers, strict=True) if yes))
