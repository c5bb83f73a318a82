"""Random Services with their EndpointSlices, and queries for their names and for others."""

from dataclasses import dataclass, field
from ipaddress import ip_address
from random import Random

from dnslib import EDNS0, DNSRecord

from comparelib.dns.name_servers import DOMAIN
from comparelib.network.control_plane import Json, service_object, slice_objects

_PORTS: list[Json] = [
    {"name": "http", "port": 80, "protocol": "TCP"},
    {"name": "game", "port": 7000, "protocol": "UDP"},
    {"name": "signal", "port": 9000, "protocol": "SCTP"},
]
_CONDITIONS: list[Json] = [
    {"ready": True},
    {},
    {"ready": False},
    {"ready": False, "serving": True, "terminating": True},
]
_FIXED_NAMES = {
    "zone": ["cluster.local"],
    "version": ["dns-version.cluster.local"],
    "parent name": ["svc.cluster.local", "pod.cluster.local", DOMAIN],
    "missing name": [f"none.{DOMAIN}", "a.none.svc.cluster.local", f"example.org.{DOMAIN}"],
    "dashed address": ["10-1-2-3.default.pod.cluster.local", "fd00--3.default.pod.cluster.local"],
    "foreign address": ["9.2.0.192.in-addr.arpa"],
}


@dataclass(frozen=True)
class Query:
    """`subject` says what the name stands for; `offer` is the EDNS size, 0 for no EDNS."""

    subject: str
    name: str
    type: str
    tcp: bool = False
    offer: int = 0

    def pack(self) -> bytes:
        message = DNSRecord.question(self.name, self.type)
        if self.offer:
            message.add_ar(EDNS0(udp_len=self.offer))
        return bytes(message.pack())


@dataclass
class Service:
    """The objects of a Service, and names to ask for, by their subject."""

    objects: list[Json]
    names: dict[str, list[str]] = field(default_factory=dict)


def random_service(shape: Random, state: Random, name: str, number: int, pods: int) -> Service:
    """`shape` decides what cannot change, and `state` the ports and endpoints."""
    full = f"{name}.{DOMAIN}"
    kinds = ["headless", "headless", "ClusterIP", "ClusterIP", "ExternalName"]
    kind = "headless" if pods > 10 else shape.choice(kinds)
    if kind == "ExternalName":
        target = state.choice(["noerror.noerror.2.example", f"kubernetes.{DOMAIN}", "none.example"])
        alias = service_object(name, {"type": kind, "externalName": target})
        return Service([alias], {kind: [full]})
    families = shape.choice([["IPv4"], ["IPv6"], ["IPv4", "IPv6"], ["IPv6", "IPv4"]])
    by_family = {"IPv4": f"10.96.1.{number}", "IPv6": f"fd00:96::1{number:02}"}
    ips = ["None"] if kind == "headless" else [by_family[each] for each in families]
    ports = state.sample(_PORTS, state.randint(1, 2)) if state.random() < 0.9 else [{"port": 80}]
    spec: Json = {"clusterIP": ips[0], "clusterIPs": ips, "ports": ports, "ipFamilies": families}
    spec["ipFamilyPolicy"] = "RequireDualStack" if families[1:] else "SingleStack"
    objects = [service_object(name, spec)]
    labels = ["none"]
    addresses = [*by_family.values()]
    conditions = state.choices(_CONDITIONS, [4 + pods, 1, 1, 1], k=pods)
    has_hostnames = shape.random() < 0.6
    for family in families:
        first = ip_address(f"10.{100 + number}.0.1" if family == "IPv4" else f"fd00:{number}::1")
        endpoints: list[Json] = []
        for index, condition in enumerate(conditions):
            address = str(first + index)
            label = f"pod-{index}" if has_hostnames else address.replace(".", "-").replace(":", "-")
            named = {"hostname": label} if has_hostnames else {}
            endpoints.append({"addresses": [address], "conditions": condition, **named})
            labels.append(label)
            addresses.append(address)
        groups = [endpoints[at : at + 100] for at in range(0, pods, 100)]
        if state.random() < 0.2:  # an endpoint on its way from one slice to another
            groups.append(endpoints[:1])
        objects += slice_objects(name, family, [p | {"port": p["port"] + 1} for p in ports], groups)
    asked = [port for port in (*ports, *ports, *_PORTS) if "name" in port]
    names = {
        f"{kind} Service": [full],
        f"{kind} port": [f"_{port['name']}._{port['protocol'].lower()}.{full}" for port in asked],
        f"{kind} pod": [f"{label}.{full}" for label in labels],
        f"{kind} address": [ip_address(each).reverse_pointer for each in addresses],
    }
    return Service(objects, names)


def other_names(rng: Random) -> dict[str, list[str]]:
    """Return names of no Service. Upstream servers may fail, but never contradict each other."""
    rcodes = [*3 * [rng.choice(["noerror", "noerror", "nxdomain"])]]
    rcodes += 2 * [rng.choice(["servfail", "refused"])]
    outside = ".".join([*rng.choices(rcodes, k=2), str(rng.choice([1, 3, 20, 100])), "example"])
    return rng.choice([_FIXED_NAMES, {"outside name": [outside]}])


def random_query(rng: Random, names: dict[str, list[str]]) -> Query:
    subject = rng.choice(list(names))
    name = rng.choice(names[subject])
    usual = (
        ["PTR"] if name.endswith("arpa") else ["SRV"] if name[0] == "_" else ["A", "AAAA", "SRV"]
    )
    wanted = rng.choice(usual if rng.random() < 0.85 else ["A", "TXT", "MX", "CNAME"])
    if rng.random() < 0.2:
        name = "".join(rng.choice([letter, letter.upper()]) for letter in name)
    offer = rng.choice([0, 0, 512, 1232, 4096, 8192, rng.randrange(60_000)])
    return Query(subject, name, wanted, tcp=rng.random() < 0.35, offer=offer)
