"""CoreDNS on a host of the lab, with the plugins of kubeadm's Corefile."""

import socket
from pathlib import Path

from dnslib import DNSRecord

from lablib.layout import NETNS, Layout
from lablib.names import Host
from lablib.processes import Processes
from lablib.waiting import until
from support.programs import CONDA_FORGE
from wherry.agent.probe.dial import in_network_namespace

PROGRAM = CONDA_FORGE.parents[1] / "coredns" / "bin" / "coredns"
PORT = 1053
_COREFILE = """\
.:{port} {{
    bind 127.0.0.1
    errors
    health 127.0.0.1:18080
    ready 127.0.0.1:18181
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig}
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl 30
    }}
    prometheus 127.0.0.1:19153
    forward . 127.0.0.1:9
    cache 30
    reload
    loadbalance
}}
"""


def require_program() -> None:
    if not PROGRAM.exists():
        raise SystemExit("CoreDNS is missing: run scripts/programs")


def start(layout: Layout, host: Host) -> None:
    """Start it as the process `coredns`, and wait until it resolves a Service's name."""
    corefile = layout.data_of(host) / "Corefile"
    corefile.write_text(_COREFILE.format(port=PORT, kubeconfig=layout.kubeconfig))
    processes = Processes(layout)
    processes.start(host, "coredns", [str(PROGRAM), "-conf", str(corefile)])
    until(
        lambda: _resolves_service(NETNS / layout.netns(host)),
        "CoreDNS's first answer",
        timeout_s=60,
        interval_s=0.3,
        alive=lambda: processes.check(host, "coredns"),
    )


def _resolves_service(netns: Path) -> bool:
    with in_network_namespace(str(netns)):
        client = socket.socket(type=socket.SOCK_DGRAM)
    with client:
        client.settimeout(1)
        query = DNSRecord.question("kubernetes.default.svc.cluster.local")
        client.sendto(query.pack(), ("127.0.0.1", PORT))
        try:
            return bool(DNSRecord.parse(client.recv(512)).rr)
        except TimeoutError:
            return False
