"""Pebble, Let's Encrypt's test server, with a DNS server for the zone `test.`; all on one
address.
"""

import base64
import hmac
import json
import os
import re
import socket
import ssl
import struct
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from socketserver import BaseRequestHandler, UDPServer
from typing import Any, Final

from dnslib import (
    OPCODE,
    QTYPE,
    RCODE,
    RR,
    SOA,
    TXT,
    A,
    DNSBuffer,
    DNSHeader,
    DNSQuestion,
    DNSRecord,
)

from support.ports import claim
from support.waiting import until
from wherry.client.clock import SystemClock
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject

TSIG_SECRET: Final = base64.b64encode(b"a secret of the zone").decode()
_ADDED: Final = re.compile(rb"\x00\x10\x00\x01.{4}\x00\x2c\x2b(.{43})", re.DOTALL)
"""Type TXT, class IN, the TTL, both lengths, and the digest of a challenge."""
_KEY: Final = b"\x04acme\x00"
_ALGORITHM: Final = b"\x0bhmac-sha256\x00"


@dataclass
class Zone:
    """Every name has `address`, unless it is `unknown`. Updates (RFC 2136) need the key `acme`."""

    address: str
    unknown: set[str] = field(default_factory=set)
    texts: dict[str, list[TXT]] = field(default_factory=dict)

    def answer(self, packet: bytes) -> bytes:
        buffer = DNSBuffer(packet)
        header = DNSHeader.parse(buffer)
        question = DNSQuestion.parse(buffer)
        reply = DNSRecord(header, q=question).reply()
        name = str(question.qname).lower()
        kind = question.qtype
        if header.opcode == OPCODE.UPDATE and not _is_signed(packet):
            reply.header.rcode = RCODE.REFUSED
        elif header.opcode == OPCODE.UPDATE:  # dnslib cannot parse its empty records
            self.texts[str(buffer.decode_name())] = list(map(TXT, _ADDED.findall(packet)))
        elif name.rstrip(".") in self.unknown:
            reply.header.rcode = RCODE.NXDOMAIN
        elif kind == QTYPE.A:
            reply.add_answer(RR(name, kind, rdata=A(self.address)))
        elif kind == QTYPE.SOA and name == "test.":
            reply.add_answer(RR(name, kind, rdata=SOA("ns.test.", "root.test.", (1, 1, 1, 1, 1))))
        elif kind == QTYPE.TXT:
            reply.add_answer(*(RR(name, kind, rdata=each) for each in self.texts.get(name, ())))
        return bytes(reply.pack())


def _is_signed(packet: bytes) -> bool:
    """Check the TSIG record at the end of a message; RFC 8945, section 4.3."""
    message, found, record = packet.rpartition(_KEY + b"\x00\xfa")
    if not found or not record[8:].startswith(_ALGORITHM):
        return False
    rest = record[8 + len(_ALGORITHM) :]
    unsigned = message[:10] + struct.pack("!H", 0) + message[12:]
    signed = unsigned + _KEY + record[:6] + _ALGORITHM + rest[:8] + bytes(4)
    return hmac.digest(base64.b64decode(TSIG_SECRET), signed, "sha256") == rest[10:42]


@dataclass(frozen=True)
class Pebble:
    server: str
    ca_bundle: bytes
    dns: str
    zone: Zone
    root: str
    """Of the certificates that it issues; PEM."""
    log: Path

    @property
    def orders(self) -> int:
        return self.log.read_text().count("Added order")

    def issuer(self, name: str, *solvers: Any) -> dict[str, Any]:
        """Return a ClusterIssuer that asks no other server than these two."""
        notes = {
            "wherry.io/dns01-resolvers": self.dns,
            "wherry.io/dns01-check-authoritative": "false",
        }
        acme = {
            "server": self.server,
            "email": "ann@example.com",
            "caBundle": base64.b64encode(self.ca_bundle).decode(),
            "privateKeySecretRef": {"name": f"{name}-account"},
            "solvers": list(solvers or [{"http01": {"ingress": {"ingressClassName": "wherry"}}}]),
        }
        return {
            "apiVersion": "cert-manager.io/v1",
            "kind": "ClusterIssuer",
            "metadata": {"name": name, "annotations": notes},
            "spec": {"acme": acme},
        }


@contextmanager
def pebble(
    directory: Path, http_port: int = 80, *, host: str = "127.0.0.1", target: str = "127.0.0.1"
) -> Iterator[Pebble]:
    """Listen on `host`, and validate HTTP-01 at `target` and `http_port`."""
    port, management, dns_port = claim(3)
    now_s = SystemClock().now()
    zone = Zone(target)
    log = directory / "pebble.log"
    ca = create_ca("pebble-ca", now_s=now_s)
    pair = issue(ca, Subject("pebble", hosts=(host,), server=True), now_s=now_s)
    (directory / "pebble.pem").write_bytes(pair.certificate + pair.key)
    config = {
        "listenAddress": f"{host}:{port}",
        "managementListenAddress": f"{host}:{management}",
        "certificate": "pebble.pem",
        "privateKey": "pebble.pem",
        "httpPort": http_port,
        "certificateValidityPeriod": 90 * 86_400,
    }
    (directory / "pebble.json").write_text(json.dumps({"pebble": config}))

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            packet, connection = self.request
            assert isinstance(connection, socket.socket)
            connection.sendto(zone.answer(packet), self.client_address)

    def root() -> str:
        context = ssl.create_default_context(cadata=ca.certificate.decode())
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        with suppress(OSError), opener.open(f"https://{host}:{management}/roots/0") as answer:
            return str(answer.read().decode())
        return ""

    settings = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
    with ExitStack() as stack:
        dns = stack.enter_context(UDPServer((host, dns_port), Handler))
        threading.Thread(target=dns.serve_forever, daemon=True).start()
        stack.callback(dns.shutdown)
        process = subprocess.Popen(
            ["pebble", "-config", "pebble.json", "-dnsserver", f"{host}:{dns_port}"],
            cwd=directory,
            env={"PATH": os.environ["PATH"], **settings},
            stdout=stack.enter_context(log.open("wb")),
            stderr=subprocess.STDOUT,
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        server = f"https://{host}:{port}/dir"
        yield Pebble(server, ca.certificate, f"{host}:{dns_port}", zone, until(root, "pebble"), log)
