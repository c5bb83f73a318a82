"""ExternalName and `auth-url` by DNS, in a network namespace where every address is the test's
own.
"""

import asyncio
import os
import signal
from dataclasses import replace
from functools import partial
from ipaddress import ip_address

import pytest
from dnslib import AAAA, QTYPE, RR, A, DNSRecord

from support.network.ingress_rig import echo, ingress_rig
from support.network.netns_lab import lab
from wherry.addons.ingress.foreign_annotations import PREFIX

pytestmark = pytest.mark.needs("haproxy")
ALLOWED = {"nas": "192.0.2.7", "nas6": "2001:db8::7"}
FORBIDDEN = {
    "loopback": "127.0.0.7",
    "loopback6": "::1",
    "mapped": "::ffff:127.0.0.7",
    "link-local": "169.254.7.7",
    "unspecified": "0.0.0.0",  # noqa: S104
}
PORT = 8000


class Nameserver(asyncio.DatagramProtocol):
    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, addr):
        reply = DNSRecord.parse(data).reply()
        address = ip_address((ALLOWED | FORBIDDEN)[str(reply.q.qname).partition(".")[0]])
        kind, record = (QTYPE.A, A) if address.version == 4 else (QTYPE.AAAA, AAAA)
        if reply.q.qtype == kind:
            reply.add_answer(RR(reply.q.qname, kind, rdata=record(tuple(address.packed))))
        self.transport.sendto(reply.pack(), addr)


async def ask_all() -> dict[str, tuple[str, str]]:
    """Return the statuses through an ExternalName and behind an `auth-url`, for each name."""
    loop = asyncio.get_running_loop()
    dns, _ = await loop.create_datagram_endpoint(Nameserver, ("127.0.0.1", 53))
    server = await asyncio.start_server(partial(echo, "outside"), port=PORT)
    targets = {name: f"{name}.example" for name in ALLOWED | FORBIDDEN}
    targets |= {"address": ALLOWED["nas"]}
    async with server, ingress_rig("0.0.0.0") as rig:  # noqa: S104
        rig.setup = replace(rig.setup, nameserver="127.0.0.1:53")

        async def serve(host: str, service: str, port: int, **annotations: str) -> None:
            paths = [{"backend": {"service": {"name": service, "port": {"number": port}}}}]
            meta = {"annotations": {PREFIX + key: text for key, text in annotations.items()}}
            spec = {"rules": [{"host": host, "http": {"paths": paths}}]}
            await rig.put("Ingress", host, metadata=meta, spec=spec)

        for name, target in targets.items():
            await rig.put("Service", name, spec={"type": "ExternalName", "externalName": target})
            await serve(name, name, PORT)
            await serve(f"by-{name}", "a", 80, **{"auth-url": f"http://{target}:{PORT}/"})
        await serve("circle", "nas", 80)
        await serve("nas.example", "a", 80, **{"auth-url": "http://$host/"})
        targets |= {"circle": "", "nas.example": ""}
        async with rig.running() as haproxy:
            found = {
                name: tuple([(await rig.ask(f"{by}{name}/"))["status"] for by in ("", "by-")])
                for name in targets
            }
            os.kill(haproxy.pid, signal.SIGTERM)  # or it waits for its idle connections to itself
    dns.close()
    return found


def test_names_resolving_to_forbidden_addresses_and_loops_are_rejected(tmp_path):
    async def main():
        async with lab(tmp_path, 1) as made:
            (host,) = made.hosts
            for address in (*ALLOWED.values(), FORBIDDEN["link-local"]):
                await host.sh("ip", "address", "add", address, "dev", "lo")
            return await host.call(asyncio.run, ask_all())

    assert asyncio.run(main()) == {
        **dict.fromkeys([*ALLOWED, "address"], ("200", "200")),
        **dict.fromkeys(FORBIDDEN, ("503", "500")),
        "circle": ("503", "404"),
        "nas.example": ("500", "404"),
    }
