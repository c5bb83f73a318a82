"""Which addresses Services of type LoadBalancer get, on the real registry and with real rights."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import orjson
import pytest

from support.apiserver.registry_world import World, in_world
from support.apiserver.widgets import definition
from support.controllers.default_rights import Rights
from wherry.api.kinds import (
    CONFIG_MAP,
    CUSTOM_RESOURCE_DEFINITION,
    DEPLOYMENT,
    ENDPOINT_SLICE,
    EVENT,
    NAMESPACE,
    NODE,
    POD,
    SERVICE,
    Kind,
)
from wherry.api.load_balancer import EXCLUDE_LABEL, addresses_of, condition_of
from wherry.api.objects import Decoder, Service
from wherry.client.events import EventRecorder
from wherry.control.driver import Driver
from wherry.controllers.caches import SharedInformers
from wherry.controllers.load_balancer.allocation import HOST_PORTS
from wherry.controllers.load_balancer.controller import LoadBalancerController
from wherry.controllers.load_balancer.settings import parse_settings
from wherry.machine.process_plan import PORTS

SPACE = "kube-system"
CONFIG = "wherry-load-balancer"
API_ADDRESS = "192.0.2.77"
BOTH = "192.0.2.1 192.0.2.2"


class Cluster:
    """Each change waits, in virtual time, until the controller has settled."""

    def __init__(self, api: Any) -> None:
        self.api = api

    async def create(self, kind: Kind, name: str, labels: Any = None, **body: Any) -> None:
        raw = orjson.dumps({"metadata": {"name": name, "labels": labels or {}}, **body})
        await self.api.create(kind, raw, SPACE * kind.namespaced)
        await asyncio.sleep(2)

    async def patch(self, kind: Kind, name: str, **body: Any) -> None:
        part = "status" if "status" in body else ""
        raw = orjson.dumps(body)
        await self.api.patch(kind, name, raw, SPACE * kind.namespaced, subresource=part)
        await asyncio.sleep(2)

    async def add(self, name: str, port: int = 80, protocol: str = "TCP", **spec: Any) -> str:
        ports = [{"port": port, "protocol": protocol}]
        await self.create(SERVICE, name, spec={"type": "LoadBalancer", "ports": ports, **spec})
        return await self.shown(name)

    async def ask(
        self, name: str, notes: Any, *ports: int, protocol: str = "TCP", **spec: Any
    ) -> str:
        """Add a Service with annotations."""
        listed = [{"name": f"p{port}", "port": port, "protocol": protocol} for port in ports]
        spec |= {"type": "LoadBalancer", "ports": listed}
        await self.create(SERVICE, name, metadata={"name": name, "annotations": notes}, spec=spec)
        return await self.shown(name)

    async def install(self, image: str, *args: str) -> None:
        pod = {"containers": [{"name": "c", "image": image, "args": args}]}
        template = {"metadata": {"labels": {"a": "b"}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
        await self.create(DEPLOYMENT, "controller", spec=spec)

    async def get(self, name: str) -> Service:
        return Decoder(Service)(await self.api.get(SERVICE, name, SPACE))

    async def shown(self, name: str) -> str:
        """Return the addresses, or why there are none."""
        service = await self.get(name)
        condition = condition_of(service)
        return " ".join(addresses_of(service)) or (condition.message if condition else "")

    async def ready(self, node: str, status: str) -> None:
        await self.patch(NODE, node, status={"conditions": [{"type": "Ready", "status": status}]})


def story(tell: Callable[[Cluster], Awaitable[None]]) -> Callable[[], None]:
    async def main(w: World) -> None:
        c = Cluster(w.api)
        rng = Random(1)
        await c.create(NAMESPACE, SPACE)
        for n in (1, 2):
            addresses = [{"type": "InternalIP", "address": f"192.0.2.{n}"}]
            await c.create(NODE, f"n{n}", status={"addresses": addresses})
            await c.ready(f"n{n}", "True")
        api: Any = Rights(w.api, "system:serviceaccount:kube-system:service-controller", set())
        caches = SharedInformers(w.api, rng)
        events = EventRecorder(api, w.clock, "test", rng=rng)
        controller = LoadBalancerController([7000], [API_ADDRESS])
        driver = Driver(controller, api, caches, clock=w.clock, rng=rng, events=events)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each.run()) for each in (caches, driver, events)]
            await tell(c)
            for task in tasks:
                task.cancel()
        assert not api.lacking

    return lambda: in_world(main)


@story
async def test_load_balancer_addresses_are_the_ips_of_ready_nodes(c: Cluster) -> None:
    assert await c.add("a") == BOTH
    assert await c.add("pinned", 81, loadBalancerIP="192.0.2.2") == "192.0.2.2"
    await c.ready("n1", "Unknown")
    assert await c.shown("a") == "192.0.2.2"
    await c.ready("n2", "Unknown")
    assert await c.shown("a") == "192.0.2.2"
    await c.patch(NODE, "n2", metadata={"labels": {EXCLUDE_LABEL: ""}})
    assert "there is no node that is Ready" in await c.shown("a")


@story
async def test_host_port_belongs_to_the_first_service_that_claims_it(c: Cluster) -> None:
    assert await c.add("old", 81) == await c.add("a") == await c.add("udp", 80, "UDP") == BOTH
    await c.patch(SERVICE, "old", spec={"ports": [{"port": 80}]})
    assert await c.shown("old") == "port 80/TCP of the nodes is taken by Service kube-system/a"
    await c.patch(SERVICE, "a", spec={"type": "ClusterIP"})
    assert (await c.shown("old"), await c.shown("a")) == (BOTH, "")
    assert [p.port for p in (await c.get("old")).status.load_balancer.ingress[0].ports] == [80]


@story
async def test_reserved_host_ports_are_not_assigned(c: Cluster) -> None:
    assert set(PORTS.values()) <= HOST_PORTS["TCP"]
    await c.create(CONFIG_MAP, CONFIG, data={"reservedPorts": "2222"})
    for port, protocol in ((22, "TCP"), (8472, "UDP"), (2222, "TCP"), (7000, "TCP")):
        assert "is reserved" in await c.add(f"s{port}", port, protocol)
    assert "range of node ports" in await c.add("high", 30001)
    assert await c.add("a") == BOTH
    container = {"name": "c", "image": "i", "ports": [{"containerPort": 1, "hostPort": 80}]}
    await c.create(POD, "p", spec={"nodeName": "n1", "containers": [container]})
    assert await c.shown("a") == "192.0.2.2"


@story
async def test_adding_a_conflicting_port_keeps_the_service_address(c: Cluster) -> None:
    async def refused() -> list[int]:
        return [p.port for p in (await c.get("a")).status.load_balancer.ingress[0].ports if p.error]

    assert await c.add("a") == await c.add("b", 81) == BOTH
    container = {"name": "c", "image": "i", "ports": [{"containerPort": 1, "hostPort": 82}]}
    await c.create(POD, "p", spec={"nodeName": "n1", "containers": [container]})
    ports = [{"name": f"p{port}", "port": port} for port in (80, 81, 82, 83, 6443)]
    await c.patch(SERVICE, "a", spec={"ports": ports})
    assert await c.shown("a") == await c.shown("b") == BOTH
    assert await refused() == [81, 82, 6443]
    await c.patch(SERVICE, "b", spec={"type": "ClusterIP"})
    assert await refused() == [82, 6443]


@story
async def test_policy_local_lists_the_nodes_with_endpoints(c: Cluster) -> None:
    assert "has a ready endpoint" in await c.add("a", externalTrafficPolicy="Local")
    endpoints = [{"addresses": ["10.244.2.2"], "nodeName": "n2"}]
    labels = {"kubernetes.io/service-name": "a"}
    await c.create(ENDPOINT_SLICE, "a", labels, addressType="IPv4", endpoints=endpoints)
    assert "has a ready endpoint" in await c.shown("a"), "the pod lacks the named port"
    await c.patch(ENDPOINT_SLICE, "a", ports=[{"port": 80}])
    assert await c.shown("a") == "192.0.2.2"


@story
async def test_pool_assigns_each_address_once_and_skips_node_ips(c: Cluster) -> None:
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.2-192.0.2.4"})
    assert await c.add("a", loadBalancerIP="192.0.2.4") == "192.0.2.4"
    assert await c.add("ssh", 22) == "192.0.2.3"
    assert "'192.0.2.3' is not free" in await c.add("b", loadBalancerIP="192.0.2.3")
    assert "no address is free" in await c.add("c")
    assert await c.add("d", loadBalancerClass="wherry.io/nodes") == BOTH
    await c.patch(SERVICE, "a", spec={"type": "NodePort"})
    assert (await c.shown("ssh"), await c.shown("c")) == ("192.0.2.3", "192.0.2.4")
    await c.patch(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2"})
    assert await c.shown("c") == "192.0.2.4"
    assert "'192.0.2' is not an IPv4 address" in await c.shown("b")


@story
async def test_other_load_balancers_are_left_alone(c: Cluster) -> None:
    assert await c.add("classy", loadBalancerClass="example.com/vip") == ""
    assert await c.add("a") == await c.add("b", 81) == BOTH
    foreign = {"type": "Other", "status": "True", "reason": "Why", "message": "text"}
    await c.patch(SERVICE, "a", status={"loadBalancer": {"ingress": [{"ip": "198.51.100.10"}]}})
    assert condition_of(await c.get("a")) is None
    own = orjson.loads(await c.api.get(SERVICE, "b", SPACE))["status"]["conditions"]
    await c.patch(SERVICE, "b", status={"conditions": [*own, foreign]})
    await c.create(CONFIG_MAP, CONFIG, data={"defaultClass": "none"})
    assert (await c.shown("a"), await c.shown("b")) == ("198.51.100.10", "")
    assert [each.message for each in (await c.get("b")).status.conditions] == ["text"]


@story
async def test_no_service_gets_the_address_of_the_api_servers(c: Cluster) -> None:
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": f"{API_ADDRESS}-192.0.2.78"})
    assert "it is the --api-address" in await c.add("a", loadBalancerIP=API_ADDRESS)
    assert await c.add("b") == "192.0.2.78"


def test_pool_accepts_cidrs_ranges_and_single_addresses() -> None:
    text = "\ufeff10.0.0.0/30,\r\n10.0.1.7 10.0.2.1-10.0.2.2\r\n"
    pool = ("10.0.0.1", "10.0.0.2", "10.0.1.7", "10.0.2.1", "10.0.2.2")
    assert parse_settings({"addresses": text}).pool == pool


@pytest.mark.parametrize(
    ("key", "value", "why"),
    [
        ("adresses", "", "unknown key"),
        ("addresses", "fd00::/120", "not an IPv4 address"),
        ("addresses", "10.0.0.9-10.0.0.1", "ends before"),
        ("addresses", "10.0.0.0/8", "more than 4096"),
        ("addresses", "127.0.0.1", "cannot be announced"),
        ("defaultClass", "pool", "is not wherry.io/nodes"),
        ("reservedPorts", "ssh", "not a port number"),
    ],
)
def test_invalid_settings_are_rejected(key: str, value: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_settings({key: value})


FIXED = "metallb.io/loadBalancerIPs"
SHARED = "metallb.universe.tf/allow-shared-ip"


@story
async def test_metallbs_annotation_asks_for_an_address(c: Cluster) -> None:
    assert "add it to the key addresses" in await c.ask("a", {FIXED: "192.0.2.12"}, 80)
    assert "add it to the key addresses" in await c.add("field", loadBalancerIP="192.0.2.11")
    assert await c.ask("node", {FIXED: "192.0.2.2"}, 81) == "192.0.2.2"
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.10-192.0.2.13"})
    assert await c.shown("a") == "192.0.2.12"
    old = {"metallb.universe.tf/loadBalancerIPs": " fd00::1, 192.0.2.13"}
    assert await c.ask("old", old, 80) == "192.0.2.13"
    assert "Service kube-system/a has it" in await c.ask("b", {FIXED: "192.0.2.12"}, 81)
    assert "'nonsense' is not free" in await c.ask("c", {FIXED: "nonsense"}, 81)
    await c.patch(SERVICE, "a", metadata={"annotations": {FIXED: "192.0.2.99"}})
    assert await c.shown("a") == "192.0.2.12", "it keeps what it has, and is told"
    events = [orjson.loads(raw) for raw in (await c.api.list(EVENT, SPACE)).items]
    told = {e["involvedObject"]["name"] for e in events if e["reason"] == "AllocationFailed"}
    assert told == {"a", "old"}


@story
async def test_services_with_the_same_sharing_key_and_distinct_ports_share_an_ip(
    c: Cluster,
) -> None:
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.10-192.0.2.11"})
    ours = "192.0.2.11"
    key = {SHARED: "dns"}
    assert await c.ask("tcp", key, 53, loadBalancerIP=ours) == ours
    assert await c.ask("udp", key, 53, protocol="UDP", loadBalancerIP=ours) == ours
    assert await c.ask("web", key, 80) == ours
    assert "port 53/TCP is taken" in await c.ask("same", key, 53, 54, loadBalancerIP=ours)
    assert "allow-shared-ip" in await c.ask("stranger", {SHARED: "x"}, 1, loadBalancerIP=ours)
    local = await c.ask("local", key, 2, loadBalancerIP=ours, externalTrafficPolicy="Local")
    assert "externalTrafficPolicy" in local
    ports = [{"name": f"p{port}", "port": port} for port in (53, 80)]
    await c.patch(SERVICE, "tcp", spec={"ports": ports})
    (ingress,) = (await c.get("tcp")).status.load_balancer.ingress
    assert (ingress.ip, [p.port for p in ingress.ports if p.error]) == (ours, [80])
    await c.patch(SERVICE, "web", metadata={"annotations": {SHARED: None}})
    assert [await c.shown(name) for name in ("tcp", "udp", "web")] == [ours, ours, "192.0.2.10"]


@story
async def test_services_are_left_to_metallb_when_it_is_installed(c: Cluster) -> None:
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.10"})
    assert await c.add("named", loadBalancerClass="metallb.io/metallb") == "192.0.2.10"
    await c.install("quay.io/metallb/controller:v0.14.9", "--lb-class=metallb.io/metallb")
    assert await c.shown("named") == "192.0.2.10", "any user may run that image"
    names = {"plural": "ipaddresspools", "kind": "IPAddressPool"}
    pools = definition(group="metallb.io", names=names)
    await c.api.create(CUSTOM_RESOURCE_DEFINITION, orjson.dumps(pools))
    await c.api.delete(CONFIG_MAP, CONFIG, SPACE)
    assert (await c.add("plain"), await c.shown("named")) == (BOTH, "")
    await c.api.delete(DEPLOYMENT, "controller", SPACE)
    await c.install("mirror:5000/metallb/controller@sha256:0")
    assert await c.shown("plain") == ""


@story
async def test_an_address_that_metallb_removes_is_not_written_again(c: Cluster) -> None:
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.10-192.0.2.11"})
    names = {"plural": "ipaddresspools", "kind": "IPAddressPool"}
    pools = definition(group="metallb.io", names=names)
    await c.api.create(CUSTOM_RESOURCE_DEFINITION, orjson.dumps(pools))
    await c.install("quay.io/metallb/controller:v0.15.2")
    for name in "ab":
        assert await c.add(name) == "192.0.2.10"
        await c.patch(SERVICE, name, status={"loadBalancer": {"ingress": None}})
        assert "give MetalLB an IPAddressPool, or start it with --lb-class" in await c.shown(name)
    await c.patch(SERVICE, "a", status={"loadBalancer": {"ingress": [{"ip": "192.0.2.50"}]}})
    assert (await c.shown("a"), condition_of(await c.get("a"))) == ("192.0.2.50", None)
    await c.api.delete(DEPLOYMENT, "controller", SPACE)
    await c.install("quay.io/metallb/controller:v0.15.2", "--lb-class=metallb.io/metallb")
    assert await c.shown("b") == "192.0.2.10"


@story
async def test_servicelbs_labels_choose_the_nodes(c: Cluster) -> None:
    enable = "svccontroller.k3s.cattle.io/enablelb"
    pool = "svccontroller.k3s.cattle.io/lbpool"
    assert await c.add("a") == BOTH
    await c.patch(NODE, "n2", metadata={"labels": {enable: "true"}})
    assert await c.shown("a") == "192.0.2.2"
    await c.patch(SERVICE, "a", metadata={"labels": {pool: "edge"}})
    assert enable in await c.shown("a")
    await c.patch(NODE, "n1", metadata={"labels": {enable: "true", pool: "edge"}})
    assert await c.shown("a") == "192.0.2.1"


@story
async def test_a_misspelt_pool_key_or_an_address_of_a_pool_selects_that_pool(c: Cluster) -> None:
    assert "there is no address pool 'lan'" in await c.ask(
        "a", {"metallb.io/adress-pool": "lan"}, 1
    )
    await c.create(CONFIG_MAP, CONFIG, data={"addresses.lan": "192.0.2.20-192.0.2.22"})
    assert await c.shown("a") == "192.0.2.20"
    assert await c.ask("b", {"metallb.universe.tf/pool-name": "lan"}, 2) == "192.0.2.21"
    assert await c.ask("c", {FIXED: "192.0.2.22"}, 3) == "192.0.2.22"


@story
async def test_service_that_names_a_pool_waits_for_it_and_has_it_alone(c: Cluster) -> None:
    private = {"metallb.io/address-pool": "private"}
    assert "add the key addresses.private" in await c.ask("db", private, 5432)
    await c.create(CONFIG_MAP, CONFIG, data={"addresses": "192.0.2.10"})
    assert "there is no address pool 'private'" in await c.shown("db")
    await c.patch(CONFIG_MAP, CONFIG, data={"addresses.private": "192.0.2.20-192.0.2.21"})
    assert await c.shown("db") == "192.0.2.20"
    assert await c.add("web") == "192.0.2.10"
    assert "no address is free" in await c.add("more")
    assert "to the key addresses.private" in await c.ask(
        "pinned", private, 80, loadBalancerIP="192.0.2.10"
    )
