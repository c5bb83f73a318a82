"""What names of the cluster resolve to: the Kubernetes DNS specification, as a table."""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.api.objects import EndpointSlice, Service
from wherry.api.objects.service import IMPORT_LABEL, derived_name
from wherry.dns.answer import (
    ClusterDomain,
    DnsAnswer,
    Rcode,
    RecordType,
    ResourceRecord,
    Srv,
    answer,
    split_labels,
)
from wherry.dns.zone import ServiceRecord, Zone, service_record
from wherry.host.left_out import LeftOutRanges

DOMAIN = ClusterDomain(split_labels("cluster.local"), (IPv4Address("10.96.0.10"),))


def record(
    name: str,
    spec: dict[str, object],
    *endpoints: dict[str, object],
    ports: tuple[dict[str, object], ...] = ({"name": "http", "port": 8080, "protocol": "TCP"},),
) -> ServiceRecord:
    service = msgspec.convert(
        {"metadata": {"name": name, "namespace": "ns"}, "spec": spec}, Service
    )
    one = msgspec.convert({"endpoints": list(endpoints), "ports": list(ports)}, EndpointSlice)
    return service_record(service, [one])


WEB_PORTS = [{"name": "http", "port": 80, "protocol": "TCP"}, {"port": 81, "protocol": "UDP"}]
NOT_READY = {"ready": False, "serving": True, "terminating": True}
ZONE = Zone(
    [
        record(
            "web", {"clusterIP": "10.96.0.5", "ports": WEB_PORTS}, {"addresses": ["10.244.1.2"]}
        ),
        record(
            "db",
            {"clusterIP": "None", "ports": []},
            {"addresses": ["10.244.1.3"], "hostname": "DB-0"},
            {"addresses": ["10.244.2.3"]},
            {"addresses": ["10.244.2.4"], "conditions": NOT_READY},
        ),
        record("six", {"clusterIP": "fd00::6"}),
        record("dual", {"clusterIP": "fd00::7", "clusterIPs": ["fd00::7", "10.96.0.7"]}),
        record(
            "pair",
            {"clusterIP": "None"},
            {"addresses": ["10.244.3.3", "FD01::0003", "nonsense"], "hostname": "p"},
            {"addresses": ["fd01::4"]},
        ),
        record("empty", {"clusterIP": "None", "ports": []}),
        record("out", {"type": "ExternalName", "externalName": "www.Example.org."}),
    ]
)


def ask(text: str, wanted: RecordType = RecordType.A) -> DnsAnswer | None:
    return answer(split_labels(text), wanted, ZONE, DOMAIN)


def show(found: ResourceRecord) -> str:
    match found.data:
        case Srv(weight, port, target):
            return f"0 {weight} {port} {'.'.join(target)}"
        case tuple() as name:
            return ".".join(name)
        case other:
            return str(other)


@dataclass(frozen=True)
class Case:
    name: str
    type: RecordType
    want: tuple[str, ...]


YES = [
    Case("six.ns.svc.cluster.local", RecordType.AAAA, ("fd00::6",)),
    Case("dual.ns.svc.cluster.local", RecordType.A, ("10.96.0.7",)),
    Case("dual.ns.svc.cluster.local", RecordType.AAAA, ("fd00::7",)),
    Case("pair.ns.svc.cluster.local", RecordType.AAAA, ("fd01::3", "fd01::4")),
    Case("fd01--4.pair.ns.svc.cluster.local", RecordType.AAAA, ("fd01::4",)),
    Case("fd01--9.ns.pod.cluster.local", RecordType.AAAA, ("fd01::9",)),
    Case(
        "_http._tcp.pair.ns.svc.cluster.local",
        RecordType.SRV,
        ("0 50 8080 p.pair.ns.svc.cluster.local", "0 50 8080 fd01--4.pair.ns.svc.cluster.local"),
    ),
    Case(IPv6Address("fd00::7").reverse_pointer, RecordType.PTR, ("dual.ns.svc.cluster.local",)),
    Case(IPv6Address("fd01::3").reverse_pointer, RecordType.PTR, ("p.pair.ns.svc.cluster.local",)),
    Case("web.ns.svc.cluster.local", RecordType.A, ("10.96.0.5",)),
    Case("WEB.NS.svc.Cluster.Local", RecordType.A, ("10.96.0.5",)),
    Case(
        "_http._tcp.web.ns.svc.cluster.local",
        RecordType.SRV,
        ("0 100 80 web.ns.svc.cluster.local",),
    ),
    Case(
        "web.ns.svc.cluster.local",
        RecordType.SRV,
        ("0 50 80 web.ns.svc.cluster.local", "0 50 81 web.ns.svc.cluster.local"),
    ),
    Case("10-244-1-2.web.ns.svc.cluster.local", RecordType.A, ("10.244.1.2",)),
    Case("db.ns.svc.cluster.local", RecordType.A, ("10.244.1.3", "10.244.2.3")),
    Case("db-0.db.ns.svc.cluster.local", RecordType.A, ("10.244.1.3",)),
    Case("10-244-2-3.db.ns.svc.cluster.local", RecordType.A, ("10.244.2.3",)),
    Case(
        "_http._tcp.db.ns.svc.cluster.local",
        RecordType.SRV,
        ("0 50 8080 db-0.db.ns.svc.cluster.local", "0 50 8080 10-244-2-3.db.ns.svc.cluster.local"),
    ),
    Case("out.ns.svc.cluster.local", RecordType.CNAME, ("www.example.org",)),
    Case("10-244-1-3.ns.pod.cluster.local", RecordType.A, ("10.244.1.3",)),
    Case("dns-version.cluster.local", RecordType.TXT, ("1.1.0",)),
    Case("cluster.local", RecordType.NS, ("ns.dns.cluster.local",)),
    Case("ns.dns.cluster.local", RecordType.A, ("10.96.0.10",)),
    Case("5.0.96.10.in-addr.arpa", RecordType.PTR, ("web.ns.svc.cluster.local",)),
    Case("3.1.244.10.in-addr.arpa", RecordType.PTR, ("db-0.db.ns.svc.cluster.local",)),
    Case("2.1.244.10.in-addr.arpa", RecordType.PTR, ("10-244-1-2.web.ns.svc.cluster.local",)),
]


@pytest.mark.parametrize("case", YES, ids=lambda c: f"{c.name} {c.type.name}")
def test_existing_names_resolve_as_the_dns_specification_says(case: Case) -> None:
    found = ask(case.name, case.type)
    assert found is not None
    assert found.rcode is Rcode.NOERROR
    assert tuple(show(r) for r in found.records) == case.want
    assert {r.name for r in found.records} == {split_labels(case.name)}
    assert not found.authority


NO_DATA = [
    ("web.ns.svc.cluster.local", RecordType.AAAA),
    ("web.ns.svc.cluster.local", RecordType.TXT),
    ("db.ns.svc.cluster.local", RecordType.AAAA),
    ("six.ns.svc.cluster.local", RecordType.A),
    ("_tcp.web.ns.svc.cluster.local", RecordType.A),
    ("_http._tcp.web.ns.svc.cluster.local", RecordType.A),
    ("ns.svc.cluster.local", RecordType.A),
    ("svc.cluster.local", RecordType.A),
    ("cluster.local", RecordType.A),
    ("10-244-1-3.ns.pod.cluster.local", RecordType.AAAA),
    ("5.0.96.10.in-addr.arpa", RecordType.A),
]
NO_NAME = [
    "empty.ns.svc.cluster.local",
    "nope.ns.svc.cluster.local",
    "web.nope.svc.cluster.local",
    "nope.svc.cluster.local",
    "10-244-2-4.db.ns.svc.cluster.local",
    "db-1.db.ns.svc.cluster.local",
    "_https._tcp.web.ns.svc.cluster.local",
    "_http._udp.web.ns.svc.cluster.local",
    "_sctp.web.ns.svc.cluster.local",
    "a.b.c.web.ns.svc.cluster.local",
    "10-244-1.ns.pod.cluster.local",
    "x.ns.pod.cluster.local",
    "nope.cluster.local",
    "web.ns.svc.cluster.local.cluster.local",
]
NOT_OURS = ["example.org", "local", "xcluster.local", "9.9.9.9.in-addr.arpa", "in-addr.arpa", ""]


@pytest.mark.parametrize(("name", "wanted"), NO_DATA)
def test_existing_name_without_the_record_type_returns_nodata(
    name: str, wanted: RecordType
) -> None:
    found = ask(name, wanted)
    assert found is not None
    assert (found.rcode, found.records) == (Rcode.NOERROR, ())
    zone = ClusterDomain(("in-addr", "arpa")) if name.endswith("arpa") else DOMAIN
    assert found.authority == (zone.soa,)


@pytest.mark.parametrize("name", NO_NAME)
@pytest.mark.parametrize("wanted", [RecordType.A, RecordType.AAAA, RecordType.SRV])
def test_unknown_name_returns_nxdomain(name: str, wanted: RecordType) -> None:
    assert ask(name, wanted) == DnsAnswer(Rcode.NXDOMAIN, authority=(DOMAIN.soa,))


@pytest.mark.parametrize("name", NOT_OURS)
def test_names_outside_the_cluster_domain_are_not_answered(name: str) -> None:
    assert ask(name) is None


def test_external_name_service_returns_a_cname_to_follow() -> None:
    found = ask("out.ns.svc.cluster.local", RecordType.AAAA)
    assert found is not None
    assert found.chase == ("www", "example", "org")
    assert [r.type for r in found.records] == [RecordType.CNAME]


def test_srv_answer_includes_addresses_as_additional_records() -> None:
    found = ask("_http._tcp.db.ns.svc.cluster.local", RecordType.SRV)
    assert found is not None
    assert sorted(show(r) for r in found.additional) == ["10.244.1.3", "10.244.2.3"]


def test_an_endpoint_in_two_slices_has_the_ports_of_both() -> None:
    service = msgspec.convert(
        {"metadata": {"name": "db", "namespace": "ns"}, "spec": {"clusterIP": "None"}}, Service
    )
    slices = [
        msgspec.convert(
            {
                "endpoints": [{"addresses": ["10.0.0.1"]}],
                "ports": [{"name": name, "port": port}],
            },
            EndpointSlice,
        )
        for name, port in (("a", 1), ("b", 2), ("a", 1))
    ]
    (endpoint,) = service_record(service, slices).endpoints
    assert [(p.name, p.port) for p in endpoint.ports] == [("a", 1), ("b", 2)]


# --- properties -------------------------------------------------------------

addresses = st.sampled_from([f"10.244.0.{n}" for n in range(4)])
records = st.builds(
    lambda name, namespace, ip, ends: record(
        name,
        {"clusterIP": ip, "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]},
        *(dict[str, object](addresses=[address]) for address in ends),
    ),
    st.sampled_from("abc"),
    st.just("ns"),
    st.sampled_from(["10.96.0.1", "10.96.0.2", "None"]),
    st.lists(addresses, unique=True),
)


@given(puts=st.lists(records), removed=st.sets(st.sampled_from("abc")))
def test_incrementally_updated_zone_equals_a_rebuilt_zone(
    puts: list[ServiceRecord], removed: set[str]
) -> None:
    changed = Zone()
    for one in puts:
        changed.put(one)
    for name in removed:
        changed.remove(("ns", name))
    fresh = Zone(changed.records())
    assert changed.has_namespace("ns") == fresh.has_namespace("ns") == bool(fresh.records())
    for address in ("10.96.0.1", "10.96.0.2", *(f"10.244.0.{n}" for n in range(4))):
        assert changed.by_address(address) == fresh.by_address(address)


@given(
    one=records,
    wanted=st.sampled_from(list(RecordType)),
    labels=st.lists(st.sampled_from(["a", "ns", "svc", "pod", "_http", "_tcp", "10-244-0-1", "x"])),
)
def test_name_existence_does_not_depend_on_the_query_type(
    one: ServiceRecord, wanted: RecordType, labels: list[str]
) -> None:
    """The outcome does not depend on the type, and "no" always carries the SOA."""
    name = (*labels, *DOMAIN.name)
    zone = Zone([one])
    found, other = (answer(name, t, zone, DOMAIN) for t in (wanted, RecordType.AAAA))
    assert found is not None
    assert other is not None
    assert found.rcode is other.rcode
    assert bool(found.records) != bool(found.authority)


@given(puts=st.lists(records))
def test_service_records_round_trip_through_json(puts: list[ServiceRecord]) -> None:
    kept = Zone(puts).records()
    assert msgspec.json.decode(msgspec.json.encode(kept), type=list[ServiceRecord]) == kept


def test_clusterset_names_resolve_only_while_derived_services_exist() -> None:
    def derived(name: str, imported: str) -> ServiceRecord:
        meta = {"name": name, "namespace": "ns", "labels": {IMPORT_LABEL: imported}}
        spec = {"clusterIP": "10.96.0.9", "ports": WEB_PORTS}
        one = msgspec.convert({"endpoints": [{"addresses": ["10.244.1.2"]}]}, EndpointSlice)
        return service_record(msgspec.convert({"metadata": meta, "spec": spec}, Service), [one])

    def ask(text: str, wanted: RecordType = RecordType.A) -> object:
        found = answer(split_labels(text), wanted, zone, DOMAIN)
        return found and ([each.data for each in found.records] or found.rcode)

    zone = Zone(ZONE.records())
    web = "web.ns.svc.clusterset.local"
    assert ask(web) is None
    zone.put(derived(derived_name("web"), "web"))
    assert ask(web) == [IPv4Address("10.96.0.9")]
    assert ask(web, RecordType.AAAA) == Rcode.NOERROR
    assert ask(f"_http._tcp.{web}", RecordType.SRV) == [Srv(100, 80, split_labels(web))]
    assert ask("web.ns.svc.cluster.local") == [IPv4Address("10.96.0.5")]
    assert len(ask("2.1.244.10.in-addr.arpa", RecordType.PTR)) == 1
    zone.put(derived("of-another-implementation", "db"))
    assert ask("db.ns.svc.clusterset.local") == Rcode.NXDOMAIN
    zone.remove(("ns", derived_name("web")))
    assert ask(web) is None


def test_srv_weight_is_at_least_one() -> None:
    pods = ({"addresses": [f"10.244.0.{n}"]} for n in range(101))
    zone = Zone([record("big", {"clusterIP": "None"}, *pods)])
    found = answer(split_labels("big.ns.svc.cluster.local"), RecordType.SRV, zone, DOMAIN)
    assert [each.data.weight for each in found.records] == [1] * 101


def test_srv_at_the_name_of_a_pod_lists_its_ports() -> None:
    name = "db-0.db.ns.svc.cluster.local"
    found = ask(name, RecordType.SRV)
    assert [each.data for each in found.records] == [Srv(100, 8080, split_labels(name))]
    assert [str(each.data) for each in found.additional] == ["10.244.1.3"]


def test_empty_answer_for_a_reverse_name_has_the_soa_of_its_zone() -> None:
    (soa,) = ask("5.0.96.10.in-addr.arpa", RecordType.TXT).authority
    assert soa.name == ("in-addr", "arpa")


ALIVE = {"addresses": ["10.244.1.3"], "hostname": "alive"}
DEAD = {"addresses": ["10.244.2.3"], "hostname": "dead"}
DEAD_IPV6 = {"addresses": ["fd00:2::3"], "hostname": "dead"}


@pytest.mark.parametrize(
    ("endpoints", "spec", "name", "wanted", "expected"),
    [
        ((ALIVE, DEAD), {}, "db", RecordType.A, {"10.244.1.3"}),
        ((ALIVE, DEAD), {}, "_http._tcp.db", RecordType.SRV, {"alive"}),
        ((ALIVE, DEAD), {}, "dead.db", RecordType.A, {"10.244.2.3"}),
        ((DEAD,), {}, "db", RecordType.A, {"10.244.2.3"}),
        ((ALIVE, DEAD_IPV6), {}, "db", RecordType.AAAA, {"fd00:2::3"}),
        (
            (ALIVE, DEAD),
            {"publishNotReadyAddresses": True},
            "db",
            RecordType.A,
            {"10.244.1.3", "10.244.2.3"},
        ),
    ],
    ids=["addresses", "SRV", "own name", "last one", "last of a family", "published anyway"],
)
def test_headless_service_leaves_out_a_silent_peer(endpoints, spec, name, wanted, expected):
    zone = Zone([record("db", {"clusterIP": "None", **spec}, *endpoints)])
    left_out = LeftOutRanges(["10.244.2.0/24", "fd00:2::/64"])
    found = answer(split_labels(f"{name}.ns.svc.cluster.local"), wanted, zone, DOMAIN, left_out)
    data = [each.data for each in found.records]
    assert {each.target[0] if isinstance(each, Srv) else str(each) for each in data} == expected
