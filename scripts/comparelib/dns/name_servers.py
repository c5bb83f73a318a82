"""CoreDNS and `wherry dns` on loopback, with two upstream servers that do as a name tells them."""

import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from dnslib import QTYPE, RCODE, RR, A, DNSRecord
from dnslib.server import DNSLogger, DNSServer

from comparelib.network.control_plane import ControlPlane, Json, service_object, slice_objects
from support.ports import claim
from support.programs import CONDA_FORGE

COREDNS = CONDA_FORGE.parents[1] / "coredns" / "bin" / "coredns"
DOMAIN = "default.svc.cluster.local"
_COREFILE = """\
.:{port} {{
    bind 127.0.0.1
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig}
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }}
    forward . {upstreams}
    loadbalance
    {cache}
}}
"""


@dataclass(frozen=True)
class NameServer:
    port: int
    pid: int

    def ask(self, query: bytes, *, tcp: bool) -> bytes:
        """Return the reply; it is empty if there is none."""
        kind = socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM
        with suppress(OSError), socket.socket(type=kind) as client:
            client.settimeout(30)
            client.connect(("127.0.0.1", self.port))
            if not tcp:
                client.send(query)
                return client.recv(65535)
            client.sendall(len(query).to_bytes(2) + query)
            with client.makefile("rb") as stream:
                return stream.read(int.from_bytes(stream.read(2)))
        return b""


class NameServers:
    """Both servers. With `cache`, CoreDNS has kubeadm's, and may answer from before a change."""

    def __init__(self, plane: ControlPlane, *, cache: bool = False) -> None:
        if not COREDNS.exists():
            raise SystemExit("CoreDNS is missing: run scripts/programs")
        self._plane = plane
        self._changes = 0
        theirs, ours = claim(2)
        upstreams = [_start_upstream(plane.stack, position) for position in range(2)]
        corefile = plane.directory / "Corefile"
        corefile.write_text(
            _COREFILE.format(
                port=theirs,
                kubeconfig=plane.kubeconfig,
                upstreams=" ".join(upstreams),
                cache="cache 30" if cache else "",
            )
        )
        flags = [f"--listen=127.0.0.1:{ours}", *(f"--upstream={each}" for each in upstreams)]
        self.theirs = NameServer(
            theirs, plane.start("coredns", [str(COREDNS), f"-conf={corefile}"])
        )
        self.ours = NameServer(ours, plane.start_wherry("dns", "dns", *flags))

    def set_objects(self, objects: Iterable[Json]) -> None:
        """Write the objects, and wait for a marker that follows them in both watches."""
        self._changes += 1
        name = f"marker-{self._changes}"
        slices = slice_objects(name, "IPv4", [{"port": 1}], [[{"addresses": ["192.0.2.1"]}]])
        self._plane.set_objects([*objects, service_object(name, {"clusterIP": "None"}), *slices])
        query = DNSRecord.question(f"{name}.{DOMAIN}").pack()
        both = (self.theirs, self.ours)
        self._plane.wait_until(lambda: all(count_answers(e.ask(query, tcp=True)) for e in both))


def count_answers(reply: bytes) -> int:
    return int.from_bytes(reply[6:8])


@dataclass(frozen=True)
class _Upstream:
    """For `refused.noerror.3.example`, the first server refuses and the second has 3 addresses."""

    position: int

    def resolve(self, request: Any, handler: Any) -> Any:
        reply = request.reply(aa=0)
        match str(request.q.qname).upper().split("."):
            case [first, second, count, "EXAMPLE", ""]:
                reply.header.rcode = getattr(RCODE, (first, second)[self.position])
                if not reply.header.rcode and request.q.qtype == QTYPE.A:
                    for number in range(int(count)):
                        reply.add_answer(RR(request.q.qname, ttl=5, rdata=A(f"192.0.2.{number}")))
            case _:
                reply.header.rcode = RCODE.NXDOMAIN
        offered = max([512, *(option.edns_len for option in request.ar)])
        if handler.protocol == "udp" and len(reply.pack()) > offered:
            reply.rr = []
            reply.header.tc = 1
        return reply


def _start_upstream(stack: ExitStack, position: int) -> str:
    (port,) = claim(1)
    silent = DNSLogger(logf=lambda _: None)
    for tcp in (False, True):
        server = DNSServer(_Upstream(position), "127.0.0.1", port, tcp, silent)
        server.start_thread()
        stack.callback(server.server.server_close)
        stack.callback(server.stop)
    return f"127.0.0.1:{port}"
