"""Runs kube-proxy and `wherry proxy` in both modes, each on its own copy of one node."""

import json
import select
import socket
from collections.abc import Iterable
from contextlib import suppress
from threading import Thread

from comparelib import servers
from comparelib.network.control_plane import SERVICE_CIDRS, ControlPlane, Json
from comparelib.proxy.addresses import FAMILIES, NODE_NAME, POD_CIDRS, ZONE
from comparelib.proxy.generate import Pod, Service
from comparelib.proxy.node import Node
from comparelib.proxy.packet import Flow

MODES = ("iptables", "nftables")
_MARKER = 99
_NODE: Json = {
    "apiVersion": "v1",
    "kind": "Node",
    "metadata": {"name": NODE_NAME, "labels": {"topology.kubernetes.io/zone": ZONE}},
    "status": {"addresses": [{"type": "InternalIP", "address": each.node} for each in FAMILIES]},
}


class Proxies:
    """`pairs` has kube-proxy's node and Wherry's for each mode."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._marker_port = 0
        self.pairs = {mode: (Node(plane.stack), Node(plane.stack)) for mode in MODES}
        self.nodes = [node for pair in self.pairs.values() for node in pair]
        self._node = _NODE | {"metadata": {"name": NODE_NAME}}
        plane.set_objects([self._node])
        for mode, (theirs, ours) in self.pairs.items():
            self._start_kube_proxy(theirs, mode)
            self._start_wherry(ours, mode)
        self.set_services([])
        self._node = _NODE  # kube-proxy 1.34 may miss a zone that its node has from the start

    def set_services(self, services: Iterable[Service]) -> None:
        """Write the objects, and wait for a marker that follows them in both watches.

        A proxy cleans conntrack after it has written the rules; a second marker waits for that.
        """
        objects = [each for service in services for each in service.objects()]
        for _ in range(2):
            self._marker_port += 1
            ports = (("TCP", self._marker_port),)
            pods = (Pod(0, "remote", "ready"),)
            marker = Service("marker", _MARKER, FAMILIES, ports, pods)
            self._plane.set_objects([self._node, *objects, *marker.objects()])
            self._plane.wait_until(lambda: all(map(self._has_marker, self.nodes)))

    def _has_marker(self, node: Node) -> bool:
        port = self._marker_port
        flows = (
            Flow(socket.IPPROTO_TCP, f.lan(9), 0, f.cluster_ip(_MARKER), port) for f in FAMILIES
        )
        fates = (node.send(node.new_flow(each)) for each in flows)
        return all(isinstance(fate, Flow) and fate.port != port for fate in fates)

    def _start_kube_proxy(self, node: Node, mode: str) -> None:
        config = {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": str(self._plane.kubeconfig)},
            "hostnameOverride": NODE_NAME,
            "clusterCIDR": POD_CIDRS,
            "mode": mode,
            mode: {"minSyncPeriod": "300ms"},
            "conntrack": {"maxPerCore": 0},  # the limit is the whole machine's
            "oomScoreAdj": 0,
        }
        file = self._plane.directory / f"kube-proxy-{mode}.json"
        file.write_text(json.dumps(config))
        self._forward_port(node, self._plane.server.port)
        with node.entered():
            self._plane.start(file.stem, [servers.program("kube-proxy"), f"--config={file}"])

    def _start_wherry(self, node: Node, mode: str) -> None:
        flags = [f"--node-name={NODE_NAME}", f"--proxy-mode={mode}", "--conntrack-max-per-core=0"]
        flags += [f"--cluster-cidr={POD_CIDRS}", f"--service-cidr={SERVICE_CIDRS}", "--iface=eth0"]
        self._forward_port(node, self._plane.server.grpc_port or 0)
        with node.entered():
            self._plane.start_wherry(f"proxy-{mode}", "proxy", *flags)

    def _forward_port(self, node: Node, port: int) -> None:
        """Make a port of the API server answer on the node's loopback too."""
        with node.entered():
            listener = self._plane.stack.enter_context(socket.create_server(("127.0.0.1", port)))
        Thread(target=_accept, args=(listener, port), daemon=True).start()


def _accept(listener: socket.socket, port: int) -> None:
    with suppress(OSError):
        while True:
            Thread(target=_relay, args=(listener.accept()[0], port), daemon=True).start()


def _relay(client: socket.socket, port: int) -> None:
    with suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as server:
        peers = {client: server, server: client}
        while True:
            for source in select.select(list(peers), [], [])[0]:
                if not (data := source.recv(65536)):
                    return
                peers[source].sendall(data)
