"""The ingress controller with a real HAProxy of the default series, on loopback with a fake API.

changes   An Ingress is changed under load. Each change is seen to be served before the next is
          made, and the clients never retry.
upload    curl uploads by HTTP/2 through a relay that delays, in turns with Traefik.
routes    HAProxy's CPU time for a request to the first and the last of many hosts, in turns with a
          hand-written configuration that only looks the host up in a map.
"""

import argparse
import asyncio
import json
import os
import statistics
import sys
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import uvloop
from _report import Report, fine_cpu_s

from lablib import haproxy, programs
from lablib.images.ingress import SERIES
from support.network.delay_relay import delay_relay
from support.network.ingress_rig import Connection, Rig, change_under_load, ingress_rig
from support.ports import claim
from support.waiting import eventually

OFFERED_PER_S = 520
ROUND_TRIP_S = 0.05
UPLOAD_BYTES = 40 << 20
ROUTES = 500
REQUESTS_IN_A_TURN = 1000
HAND_WRITTEN = """\
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
frontend web
  bind 127.0.0.1:{port}
  option forwardfor
  use_backend %[req.hdr(host),lower,map_str({hosts})]
"""


async def measure_changes(report: Report, changes: int, others: int) -> None:
    async with ingress_rig() as rig:
        for number in range(others):
            await rig.ingress(f"site-{number}.example", "c")
        async with rig.running():
            outcomes, took_s = await change_under_load(rig, changes, OFFERED_PER_S)
    print(dict(outcomes))
    failed = outcomes.total() - outcomes["a"] - outcomes["b"]
    report.add(f"requests, of {OFFERED_PER_S} offered", outcomes.total() / took_s, "/s")
    report.add(f"failed during {changes} changes", failed, "requests", "<= 0")
    report.add(f"a change until it is served, {others} other Ingresses", took_s / changes, "s")


def backend_port(rig: Rig) -> int:
    return int(rig.get("EndpointSlice", "a")["ports"][0]["port"])


@asynccontextmanager
async def listening(port: int, *command: str | Path) -> AsyncIterator[int]:
    """Run a server until the block ends; yield its pid once it accepts connections at `port`."""

    async def accepts() -> bool:
        with suppress(OSError):
            (await asyncio.open_connection("127.0.0.1", port))[1].close()
            return True
        return False

    process = await asyncio.create_subprocess_exec(*command)
    try:
        await eventually(accepts)
        yield process.pid
    finally:
        process.kill()
        await process.wait()


async def upload(port: int, file: Path) -> float:
    """Return the rate of one upload in MB/s; 0 unless it is answered with 200, by HTTP/2."""
    curl = await asyncio.create_subprocess_exec(
        *("curl", "-sSk", "--noproxy", "*", "--http2", "-H", "upload: yes", "-T", file),
        *("-o", os.devnull, "-w", "%{http_version} %{http_code} %{speed_upload}"),
        *("--resolve", f"web:{port}:127.0.0.1", f"https://web:{port}/"),
        stdout=asyncio.subprocess.PIPE,
    )
    version, status, rate = (await curl.communicate())[0].decode().split()
    return float(rate) / 1e6 if (version, status) == ("2", "200") else 0.0


def traefik_command(rig: Rig, port: int) -> list[str | Path]:
    servers = [{"url": f"http://127.0.0.1:{backend_port(rig)}"}]
    routes = {
        "routers": {"web": {"rule": "Host(`web`)", "service": "web", "tls": {}}},
        "services": {"web": {"loadBalancer": {"servers": servers}}},
    }
    file = rig.directory / "traefik.yaml"
    file.write_text(json.dumps({"http": routes}))
    return [
        programs.ensure("traefik", "traefik", "--chaos"),
        f"--entryPoints.web.address=127.0.0.1:{port}",
        f"--providers.file.filename={file}",
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        "--log.level=ERROR",
    ]


async def measure_upload(report: Report) -> None:
    async with ingress_rig() as rig:
        await rig.ingress("web", "a")
        (port,) = claim(1)
        file = rig.directory / "upload"
        file.write_bytes(b"x")
        async with (
            rig.running(),
            listening(port, *traefik_command(rig, port)),
            delay_relay(rig.ports[443], ROUND_TRIP_S) as ours,
            delay_relay(port, ROUND_TRIP_S) as theirs,
        ):
            await eventually(lambda: upload(theirs, file))
            file.write_bytes(bytes(UPLOAD_BYTES))
            turns = [(await upload(ours, file), await upload(theirs, file)) for _ in range(3)]
    wherry, traefik = map(statistics.median, zip(*turns, strict=True))
    report.add("upload by HTTP/2 through 50 ms", wherry, "MB/s")
    report.add("  Traefik", traefik, "MB/s")
    report.add("upload, against Traefik", wherry / traefik, "x", ">= 0.8")


async def request_cpu_ms(pid: int, port: int, host: str) -> float:
    with closing(Connection(*await asyncio.open_connection("127.0.0.1", port))) as connection:
        before_s = fine_cpu_s(pid)
        for _ in range(REQUESTS_IN_A_TURN):
            if (status := (await connection.ask(host))["status"]) != "200":
                raise SystemExit(f"{host} has answered {status}")
        return 1000 * (fine_cpu_s(pid) - before_s) / REQUESTS_IN_A_TURN


def write_hand_written_config(rig: Rig, port: int, hosts: list[str]) -> Path:
    map_file = rig.directory / "hosts.map"
    map_file.write_text("".join(f"{host} {host}\n" for host in hosts))
    backends = (f"backend {host}\n  server a 127.0.0.1:{backend_port(rig)}\n" for host in hosts)
    config = rig.directory / "hand-written.cfg"
    config.write_text(HAND_WRITTEN.format(port=port, hosts=map_file) + "".join(backends))
    return config


async def measure_routes(report: Report) -> None:
    hosts = [f"site-{number:03}.example" for number in range(ROUTES)]
    turns = defaultdict[str, list[float]](list)
    async with ingress_rig() as rig:
        for host in hosts:
            await rig.ingress(host, "a")
        (port,) = claim(1)
        config = write_hand_written_config(rig, port, hosts)
        async with (
            rig.running() as ours,
            listening(port, "haproxy", "-db", "-f", config) as peer_pid,
        ):
            await eventually(lambda: ours.version)
            for _ in range(9):
                for name, pid, at, host in (
                    ("first", ours.pid or 0, rig.ports[80], hosts[0]),
                    ("last", ours.pid or 0, rig.ports[80], hosts[-1]),
                    ("peer", peer_pid, port, hosts[-1]),
                ):
                    turns[name].append(await request_cpu_ms(pid, at, host))
    first, last, peer = (statistics.median(turns[name]) for name in ("first", "last", "peer"))
    report.add(f"CPU of a request to the last of {ROUTES} routes", last, "ms")
    report.add("  against one to the first", last / first, "x", "<= 1.2")
    report.add("  against a hand-written map", last / peer, "x")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--json", type=Path)
    parser.add_argument("--changes", type=int, default=100)
    parser.add_argument("--others", type=int, default=100)
    options = parser.parse_args()
    os.environ["PATH"] = f"{haproxy.directory_of(SERIES)}:{os.environ['PATH']}"
    report = Report("ingress")
    uvloop.run(measure_changes(report, options.changes, options.others))
    uvloop.run(measure_upload(report))
    uvloop.run(measure_routes(report))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
