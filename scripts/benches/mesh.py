"""What the mesh costs: a request through two sidecars, and one change in Pilot. Needs root.

Requests: the CPU time of both Envoys, with Pilot's configuration and with the least that one would
write by hand for the same job (redirect, mutual TLS with names checked, HTTP on both sides), in
alternating rounds. Changes: the CPU time from an object's bytes to the response for each of ten
nodes.
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import orjson
import uvloop
from _report import Report, rss_mb

from support.network.mesh_rig import Pod, mesh_rig
from support.objects import mesh as objects
from support.waiting import eventually
from wherry.addons.mesh.object_index import DECODERS
from wherry.addons.mesh.translate import Translator
from wherry.addons.mesh.xds_feed import XdsFeed
from wherry.api import mesh
from wherry.xds.bootstrap import bootstrap
from wherry.xds.resource import connection_manager, extension, socket_address

Json = dict[str, Any]
NODES = 10
CONNECTIONS = 8


def by_hand(folder: Path, server: str) -> Path:
    """Write one static configuration for both Envoys; it keeps only the probe of the sidecar's."""

    def tls(side: str, peer: str, **fields: Any) -> Json:
        chain, key, roots = (
            {"filename": f"{mesh.IDENTITY_DIR}/{each}"}
            for each in (mesh.CHAIN_FILE, mesh.KEY_FILE, mesh.ROOTS_FILE)
        )
        name = {"san_type": "URI", "matcher": {"exact": mesh.spiffe_id("shop", peer)}}
        context = {
            "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
            "tls_certificates": [{"certificate_chain": chain, "private_key": key}],
            "validation_context": {"trusted_ca": roots, "match_typed_subject_alt_names": [name]},
        }
        kind = f"transport_sockets.tls.v3.{side}TlsContext"
        return {"transport_socket": extension("tls", kind, common_tls_context=context, **fields)}

    def listener(name: str, port: int, **chain: Any) -> Json:
        route = {"match": {"prefix": "/"}, "route": {"cluster": name}}
        hosts = [{"name": name, "domains": ["*"], "routes": [route]}]
        http = connection_manager(stat_prefix=name, route_config={"virtual_hosts": hosts})
        chains = [{"filters": [http], **chain}]
        return {"name": name, "address": socket_address("0.0.0.0", port), "filter_chains": chains}  # noqa: S104

    def cluster(name: str, ip: str, **fields: Any) -> Json:
        endpoints = [{"lb_endpoints": [{"endpoint": {"address": socket_address(ip, 8080)}}]}]
        return {
            "name": name,
            "load_assignment": {"cluster_name": name, "endpoints": endpoints},
            **fields,
        }

    config = bootstrap("hand", "hand", ipv6=False)
    del config["dynamic_resources"]
    config["static_resources"]["listeners"] += [
        listener("out", mesh.OUTBOUND_PORT),
        listener(
            "in", mesh.INBOUND_PORT, **tls("Downstream", "client", require_client_certificate=True)
        ),
    ]
    config["static_resources"]["clusters"] += [
        cluster("out", server, **tls("Upstream", "web")),
        cluster("in", "127.0.0.1"),
    ]
    folder.mkdir()
    (folder / mesh.BOOTSTRAP_FILE).write_bytes(orjson.dumps(config))
    return folder


def cpu_of(*pods: Pod) -> float:
    """Return the Envoys' CPU seconds, by the scheduler's count of nanoseconds."""
    files = (
        f for p in pods if p.envoy for f in Path(f"/proc/{p.envoy.pid}/task").glob("*/schedstat")
    )
    return sum(int(each.read_text().split()[0]) for each in files) / 1e9


async def round_of(client: Pod, server: Pod, requests: int) -> float:
    async def one() -> None:
        with closing(await client.connect("10.96.0.1", 80)) as connection:
            for _ in range(requests // CONNECTIONS):
                if (seen := await connection.ask("web")).get("to") != server.name:
                    raise SystemExit(f"a request failed: {seen}")

    began = cpu_of(client, server)
    await asyncio.gather(*(one() for _ in range(CONNECTIONS)))
    return (cpu_of(client, server) - began) / requests


async def measure_requests(report: Report, directory: Path, requests: int, rounds: int) -> None:
    async with mesh_rig(directory, 4) as rig:
        names = ("client-mesh", "web-mesh", "client-hand", "web-hand")
        pods = [await rig.pod(name, start=name.endswith("mesh")) for name in names]
        ours = pods[:2]
        theirs = pods[2:]
        config = by_hand(directory / "hand", theirs[1].address)
        for each in theirs:
            await each.start_envoy(config)
        for each in (ours[1], theirs[1]):
            await each.listen()
        web = objects.service("web", "10.96.0.1")
        strict = objects.obj("PeerAuthentication", "default", "mtls: {mode: STRICT}")
        await rig.put(web, objects.endpoints(web, [ours[1].body]), strict)

        async def serves() -> bool:
            return (await ours[0].ask("10.96.0.1"))["status"] == "200"

        await eventually(serves)
        costs = [
            [await round_of(client, server, requests) for client, server in (ours, theirs)]
            for _ in range(rounds + 1)
        ][1:]
        memory = rss_mb(ours[0].envoy.pid) if ours[0].envoy else 0
    for side, title in enumerate(("two sidecars", "two Envoys configured by hand")):
        report.add(
            f"CPU of a request, {title}", statistics.median(c[side] for c in costs) * 1e6, "us"
        )
    report.add("sidecars / by hand", statistics.median(a / b for a, b in costs), "x", "<= 1.15")
    report.add("a sidecar's resident memory", memory, "MB")


class Mesh:
    """Pilot's work without its sockets: so many Services with two pods each, under two policies."""

    def __init__(self, services: int) -> None:
        self._translator = Translator()
        self._feed = XdsFeed()
        self._views: dict[tuple[str, str], Any] = {}
        self._nodes = [self._feed.subscribe(f"n{n}", {}) for n in range(NODES)]
        everything = [
            objects.obj("PeerAuthentication", "default", "mtls: {mode: STRICT}"),
            objects.obj(
                "AuthorizationPolicy", "own", "rules: [{from: [{source: {namespaces: [shop]}}]}]"
            ),
        ]
        for n in range(services):
            service = self.service(n)
            pods = [self.pod(n, 1), self.pod(n, 2)]
            everything += [service, *pods, objects.endpoints(service, pods)]
        self.first_s, self.first_bytes = self.change(*everything)

    @staticmethod
    def service(n: int, port: int = 80) -> Json:
        return objects.service(f"s{n}", f"10.96.{n // 250}.{n % 250 + 1}", [("http", port, 8080)])

    @staticmethod
    def pod(n: int, i: int) -> Json:
        return objects.pod(f"s{n}-v{i}", f"10.{i}.{n // 250}.{n % 250 + 1}", node=f"n{n % NODES}")

    def change(self, *bodies: Json) -> tuple[float, float]:
        """Return the CPU seconds, and the bytes for each node."""
        raws = [(objects.KINDS[each["kind"]], orjson.dumps(each)) for each in bodies]
        began = time.process_time()
        for kind, raw in raws:
            new = DECODERS[kind](raw)
            key = (kind.kind, new.metadata.key)
            self._translator.update_object(kind, self._views.get(key), new)
            self._views[key] = new
        for unit, output in self._translator.translate_stale_units():
            self._feed.stage_resources(unit, output)
        self._feed.publish()
        sent = sum(
            len(self._feed.next_delta_response(each).SerializeToString()) for each in self._nodes
        )
        return time.process_time() - began, sent / NODES


def changes_of(n: int) -> dict[str, Json]:
    """A policy for a whole namespace has no aim: it changes every pod's configuration."""
    service = Mesh.service(n)
    pods = [Mesh.pod(n, i) for i in (1, 2, 3)]
    rule = {"timeout": "1s", "route": [{"destination": {"host": f"s{n}"}}]}
    return {
        "a new pod": pods[2],
        "a new endpoint": objects.endpoints(service, pods),
        "a new route": objects.obj("VirtualService", f"s{n}", {"hosts": [f"s{n}"], "http": [rule]}),
        "a Service's port": Mesh.service(n, 81),
        "a policy for one Service": objects.obj(
            "AuthorizationPolicy",
            f"s{n}",
            {"selector": {"matchLabels": {"app": f"s{n}"}}, "rules": [{}]},
        ),
    }


def measure_changes(report: Report, few: int, many: int) -> None:
    small = Mesh(few)
    large = Mesh(many)
    report.add(f"CPU of the first translation, {many} Services", large.first_s, "s")
    report.add("which sends each node", large.first_bytes / 1e3, "kB")
    costs: dict[str, list[tuple[float, float, float]]] = {}
    for n in range(min(few, 25)):
        others = changes_of(many - 1 - n)  # the same change would be found encoded already
        for title, body in changes_of(n).items():
            row = (small.change(body)[0], *large.change(others[title]))
            costs.setdefault(title, []).append(row)
    for title, rows in costs.items():
        with_few, with_many, sent = map(statistics.median, zip(*rows, strict=True))
        report.add(f"{title}: CPU with {many} Services ({sent:.0f} bytes)", with_many * 1e3, "ms")
        report.add(f"{title}: {many} / {few} Services", with_many / with_few, "x", "<= 2")
    for_all = large.change(objects.obj("PeerAuthentication", "default", "mtls: {mode: PERMISSIVE}"))
    report.add(f"a policy for all {2 * many} pods: CPU", for_all[0], "s")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--requests", type=int, default=4000, help="of a round; 0 leaves them out")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--services", type=int, nargs=2, default=(50, 500))
    options = parser.parse_args()
    report = Report("mesh")
    measure_changes(report, *options.services)
    if options.requests:
        with tempfile.TemporaryDirectory() as name:
            uvloop.run(measure_requests(report, Path(name), options.requests, options.rounds))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
