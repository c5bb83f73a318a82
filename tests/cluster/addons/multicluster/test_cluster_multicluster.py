"""Two labs with the same ranges, of which only west can dial, over a path that loses large packets.

East's proxies use iptables, west's nftables. The tests share the labs and run in this order.
"""

import hashlib
import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from lablib import components, state
from lablib.kubectl import debian_build
from lablib.names import Role
from support.clusters.lab import Kubectl, Lab, call, running_lab
from support.waiting import until
from wherry.api.objects.cluster_link import LinkSpec
from wherry.machine import addons

pytestmark = [
    pytest.mark.release,
    pytest.mark.needs("wg", "wireguard-go"),
]

NODES = ("node-1", "node-2")
BIG = hashlib.sha256(Random(1).randbytes(5_000_000)).hexdigest()
SERVER = """
import hashlib, http.server, random, signal, socket, sys, threading
name = sys.argv[1].encode()
class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, body):
        self.send_response(200); self.send_header("Content-Length", len(body)); self.end_headers()
        self.wfile.write(body)
    def do_GET(self):
        self.answer(random.Random(1).randbytes(5_000_000) if self.path == "/big" else name)
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(hashlib.sha256(body).hexdigest().encode())
def datagrams():
    with socket.socket(type=socket.SOCK_DGRAM) as s:
        s.bind(("", 8053))
        while True:
            data, client = s.recvfrom(9000)
            s.sendto(name + b" %d" % len(data), client)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
threading.Thread(target=datagrams, daemon=True).start()
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
CLIENT = """
import hashlib, random, socket, sys, urllib.request
how, host = sys.argv[1:]
try:
    if how == "udp":
        with socket.socket(type=socket.SOCK_DGRAM) as s:
            s.settimeout(3); s.bind(("", 40000)); s.sendto(bytes(3000), (host, 53))
            print(s.recv(100).decode())
    elif how == "big":
        down = urllib.request.urlopen(f"http://{host}/big", timeout=60).read()
        up = urllib.request.urlopen(f"http://{host}/", random.Random(1).randbytes(5_000_000), 60)
        print(hashlib.sha256(down).hexdigest(), up.read().decode())
    else:
        print(urllib.request.urlopen(f"http://{host}/", timeout=3).read().decode())
except OSError as error:
    print(error)
"""
THROUGH_DEVICE = """
import socket, sys
for target in sys.argv[2:]:
    with socket.socket() as s:
        s.settimeout(5); s.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, sys.argv[1].encode())
        host, port = target.split(":")
        if s.connect_ex((host, int(port))) == 0:
            print(target)
"""  # noqa: E501


@dataclass(frozen=True)
class Side:
    name: str
    peer: str
    lab: Lab

    @property
    def kubectl(self) -> Kubectl:
        return Kubectl(debian_build(), self.lab.kubeconfig, "default")

    def wherry(self, *arguments: str):
        command = [sys.executable, "-m", "wherry.cli", "cluster", *arguments]
        return call([*command, "--kubeconfig", self.lab.kubeconfig])

    def apply(self, api_version: str, kind: str, name: str, **rest) -> None:
        body = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **rest}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(body))

    def on_every_node(self, name: str, *command: str) -> None:
        container = {"name": name, "image": "python:3.11", "command": command}
        if name == "server":
            container["readinessProbe"] = {"tcpSocket": {"port": 8080}, "periodSeconds": 2}
        pod = {"terminationGracePeriodSeconds": 2, "containers": [container]}
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
        self.apply("apps/v1", "DaemonSet", name, spec=spec)

    def serve(self) -> None:
        self.on_every_node("server", "python3", "-c", SERVER, self.name)

    def service(self, name: str, *, exported: bool) -> None:
        ports = [
            {"name": "http", "port": 80, "targetPort": 8080},
            {"name": "echo", "port": 53, "targetPort": 8053, "protocol": "UDP"},
        ]
        spec = {"type": "NodePort", "selector": {"app": "server"}, "ports": ports}
        self.apply("v1", "Service", name, spec=spec)
        if exported:
            self.apply("multicluster.x-k8s.io/v1beta1", "ServiceExport", name)

    def pod(self, app: str, node: str) -> dict:
        def running() -> dict | None:
            found = self.kubectl.json(
                "pods", f"-lapp={app}", f"--field-selector=spec.nodeName={node}"
            )
            return next((p for p in found["items"] if p["status"]["phase"] == "Running"), None)

        return until(running, f"{app} on {node}")

    def ask(self, node: str, service: str, how: str = "get") -> str:
        host = service if ":" in service else f"{service}.default.svc.clusterset.local"
        client = self.pod("client", node)["metadata"]["name"]
        return self.kubectl("exec", client, "--", "python3", "-c", CLIENT, how, host).strip()

    def gets(self, service: str, answer: str, how: str = "get", nodes=NODES) -> None:
        """Wait for the answer on each node: the gateway's own pods take another way."""
        for node in nodes:
            what = f"{answer!r} from {service} on {self.name}'s {node}"
            until(lambda node=node: answer in self.ask(node, service, how), what)

    @property
    def link(self) -> dict:
        return self.kubectl.json("clusterlink", self.peer)

    @property
    def gateway(self) -> str:
        return self.link["status"]["gateway"]["node"]

    def is_(self, reason: str) -> None:
        until(lambda: self.link["status"]["conditions"][0]["reason"] == reason, reason)

    def on(self, node: str, *command: str) -> str:
        return self.lab("exec", node, "--", *command)

    def device(self, node: str) -> str:
        return re.search(r"wherry-\w+", self.on(node, "ip", "-br", "link"))[0]

    def remains(self, nodes=NODES) -> list[str]:
        """What the nodes have of a link."""
        layout = state.running(self.lab.name)
        found = []
        for node in nodes:
            listed = self.on(node, "sh", "-c", "ip -br link; nft list tables; ss -uap")
            found += re.findall(r"wherry-[0-9a-f]{8}|wherry-link|wireguard-go", listed)
            found += map(str, layout.data_of(layout.host(node)).glob("proxy/links.json"))
        return found

    def objects(self) -> list[str]:
        """What the API has of links and imports."""
        kinds = "clusterlinks,serviceimports,services,endpointslices,secrets"
        names = self.kubectl("get", kinds, "--all-namespaces", "-oname").split()
        return [name for name in names if re.search("multicluster|clusterset", name)]


def link(east: Side, west: Side) -> str:
    token = east.wherry("link", "west").stdout.strip()
    done = west.wherry("link", "east", "--token", token)
    assert done.returncode == 0, done.stderr
    return token


@pytest.fixture(scope="module")
def linked() -> Iterator[tuple[Side, Side, str]]:
    flags = ("--masters", "1", "--nodes", "2", "--no-demo", "--enable", "multicluster")
    with running_lab(*flags) as (one, _), running_lab(*flags, "--proxy-mode=nftables") as (two, _):
        two("connect", one.name, "--mtu", "1380")
        east = Side("east", "west", one)
        west = Side("west", "east", two)
        for side in (east, west):
            side.serve()
            side.on_every_node("client", "sleep", "3600")
            side.service(side.name, exported=True)
            side.service("both", exported=True)
            side.service("private", exported=False)
        yield east, west, link(east, west)


@pytest.fixture
def sides(linked) -> tuple[Side, Side]:
    return linked[:2]


def test_linked_clusters_call_each_other_and_5_mb_arrive_intact(sides):
    east, west = sides
    ranges = [{n["spec"]["podCIDR"] for n in s.kubectl.json("nodes")["items"]} for s in sides]
    assert ranges[0] == ranges[1]
    for side in (east, west):
        side.gets(side.peer, side.peer)
        side.gets(side.peer, f"{side.peer} 3000", "udp")
        assert [side.ask(node, side.peer, "big") for node in NODES] == [f"{BIG} {BIG}"] * 2


def test_why_command_agrees_with_the_clients_egress_network_policy(sides):
    _, west = sides

    def why(node: str) -> str:
        client = west.pod("client", node)["metadata"]["name"]
        ends = ("--from", f"pod/{client}", "--to", "east.default.svc.clusterset.local:80")
        command = [sys.executable, "-m", "wherry.cli", "why", *ends]
        return call([*command, "--kubeconfig", west.lab.kubeconfig]).stdout

    west.gets("east", "east")
    (other,) = set(NODES) - {west.gateway}
    gateway = f"{west.link['status']['report']['address']}/32"
    for block, passes, fails in (
        ("198.18.0.0/15", west.gateway, other),
        (gateway, other, west.gateway),
    ):
        to_link = {
            "to": [{"ipBlock": {"cidr": block}}],
            "ports": [{"port": 61000, "endPort": 65535}],
        }
        rules = [{"ports": [{"port": 53, "protocol": "UDP"}]}, to_link]
        spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": rules}
        west.apply("networking.k8s.io/v1", "NetworkPolicy", "out", spec=spec)
        until(lambda node=fails: west.ask(node, "east") != "east", "the denial")
        west.gets("east", "east", nodes=[passes])
        assert "through clusterlink/east" in why(passes)
        assert "FAILS  egress" in why(fails)
    west.kubectl("delete", "networkpolicy", "out")
    west.gets("east", "east")


def test_local_endpoints_are_preferred_and_remote_ones_are_the_fallback(sides):
    for side in sides:
        side.gets("both", side.name)
        assert {side.ask(node, "both") for node in NODES * 4} == {side.name}
        side.gets("both", side.name, "udp")
        side.kubectl("delete", "daemonset", "server")
        side.gets("both", side.peer)
        side.gets("both", side.peer, "udp")  # from the same port, so conntrack knows the flow
        side.serve()
        side.gets("both", side.name)
        side.gets("both", side.name, "udp")


def test_only_exported_services_are_reachable_even_if_peer_drops_its_rules(sides):
    for side, other in (sides, sides[::-1]):
        assert "not known" in side.ask("node-1", "private")
        spec = other.link["spec"]
        node = side.gateway
        tunnel, _ = LinkSpec(
            id=spec["id"], listen_port=spec.get("listenPort", 0)
        ).tunnel_addresses()
        other.service("brief", exported=True)
        side.gets("brief", other.name)
        offers = [each["offer"] for each in other.link["status"]["exports"]]
        ports = {o["service"]: f"{tunnel}:{o['linkPort']}" for o in offers if o["port"] == 80}
        other.kubectl("delete", "serviceexport", "brief")
        side.gets("brief", "not known")
        assert "timed out" in side.ask(node, ports[other.name]), "pods enter only by an import"

        private = other.kubectl.json("service", "private")["spec"]
        pod = other.pod("server", other.gateway)
        closed = [
            ports["brief"],
            f"{private['clusterIP']}:80",
            f"{tunnel}:{private['ports'][0]['nodePort']}",
            f"{pod['status']['podIP']}:8080",
            f"{pod['status']['hostIP']}:10250",
            f"{pod['status']['hostIP']}:{private['ports'][0]['nodePort']}",
            "10.96.0.1:443",
        ]
        device = side.device(node)
        # Only tunnel and rules stay: nothing may restore the rules, move a gateway, or dial anew.
        stopped = [(each, "master-1", "addon-multicluster") for each in sides]
        stopped += [(each, each.gateway, "proxy") for each in reversed(sides)]
        for each, *process in stopped:
            each.lab("stop", *process)
        side.on(node, "nft", "delete table inet wherry-link")
        key = side.link["spec"]["peerPublicKey"]
        side.on(node, "wg", "set", device, "peer", key, "allowed-ips", "0.0.0.0/0")
        # The same addresses exist here: this node's own rules must not translate or drop them.
        side.on(node, "nft", _UNTRACKED.replace("$device", device))
        targets = (ports[other.name], *closed, ports[other.name])
        reached = side.on(node, sys.executable, "-c", THROUGH_DEVICE, device, *targets)
        side.on(node, "nft", "delete table ip untracked")
        for each, *process in reversed(stopped):
            each.lab("start", *process)
        assert reached.split() == [ports[other.name]] * 2
        side.gets(other.name, other.name)


_UNTRACKED = """table ip untracked {
    chain out { type filter hook output priority raw; oifname $device notrack; }
    chain in { type filter hook prerouting priority raw; iifname $device notrack; }
}"""


def test_cluster_link_survives_master_loss_and_gateway_restarts(sides):
    gateways = {side: side.gateway for side in sides}
    addresses = {s: s.kubectl.json("serviceimport", s.peer)["spec"]["ips"][0] for s in sides}
    for side, node in gateways.items():
        side.lab("kill", "master-1", "apiserver")
        side.lab("kill", node, "proxy")
        side.on(node, "ip", "link", "delete", side.device(node))
        side.on(node, "nft", "delete table inet wherry-link")
        side.lab("start", node, "proxy")
    for side in sides:
        for node in NODES:
            command = (sys.executable, "-c", CLIENT, "get", addresses[side])
            until(lambda s=side, n=node, c=command: s.peer in s.on(n, *c), f"{side.name} {node}")
    for side in sides:
        side.lab("start", "master-1", "apiserver")
    for side in sides:
        until(lambda s=side: s.kubectl.printed("get", "--raw=/readyz") == "ok", "the API server")
        if "dead" in side.lab("status"):  # a process that has lost its Lease ends
            for process in re.findall(r"master-1 +(\S+) .*dead", side.lab("status")):
                side.lab("start", "master-1", process)
        side.gets(side.peer, side.peer)


def test_another_node_takes_over_from_a_dead_gateway(sides):
    for side, other in (sides, sides[::-1]):
        dead = side.gateway
        (alive,) = set(NODES) - {dead}
        side.lab("cut", dead)
        until(lambda s=side, a=alive: s.gateway == a, "another gateway")
        side.gets(other.name, other.name, nodes=[alive])
        other.gets(side.name, side.name)
        side.lab("heal", dead)
        until(lambda s=side, d=dead: not s.remains([d]), "the old gateway to step down")
        side.gets(other.name, other.name)


def test_connections_to_a_dead_peer_are_refused_until_it_recovers(sides):
    for side, other in (sides, sides[::-1]):
        for node in NODES:
            other.lab("cut", node)
        side.is_("PeerUnreachable")
        side.gets(other.name, "Connection refused")
        side.gets("both", side.name)
        (said,) = side.kubectl.json("serviceimport", other.name)["status"]["conditions"]
        assert (said["status"], said["reason"]) == ("False", "NoEndpoints")
        for node in NODES:
            other.lab("heal", node)
        side.gets(other.name, other.name)
        other.gets(side.name, side.name)


def test_unlink_leaves_nothing_and_the_token_does_not_work_again(linked):
    east, west, token = linked
    socket = Path(f"/var/run/wireguard/{west.device(west.gateway)}.sock")
    west.kubectl("delete", "serviceexports", "--all")
    assert west.wherry("unlink", "east").returncode == 0
    until(lambda: not west.remains(), "the tunnel's end")
    until(lambda: west.objects() == ["service/wherry-multicluster"], "the imports' end")
    assert not socket.exists()

    again = west.wherry("link", "east", "--token", token, "--timeout", "30")
    assert again.returncode == 2
    assert "was used before" in again.stderr
    for side in (east, west):
        assert side.wherry("unlink", side.peer).returncode == 0


def test_switching_off_and_the_cleanup_of_uninstall_leave_nothing(sides):
    east, west = sides
    link(east, west)
    west.gets("east", "east")

    node = west.gateway
    west.lab("stop", node, "proxy")
    west.on(node, sys.executable, "-m", "wherry.cli", "proxy", "--cleanup")
    until(lambda: all("links.json" in each for each in west.remains([node])), "the cleanup")
    west.lab("start", node, "proxy")

    for side in sides:
        layout = state.running(side.lab.name)
        side.lab("stop", "master-1", "addon-multicluster")
        addons.write_manifests(
            components.machine(layout, layout.of(Role.MASTER)[0]).manifests_directory, ()
        )
    for side in sides:
        until(lambda side=side: not side.remains() and not side.objects(), "the add-on's end")
