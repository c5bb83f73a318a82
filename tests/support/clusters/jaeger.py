"""A real Jaeger from conda-forge, which takes Zipkin's spans and keeps them in memory."""

import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from support.clusters.lab import get
from support.programs import CONDA_FORGE, missing
from support.waiting import until

PROGRAM = CONDA_FORGE.parents[1] / "jaeger/bin/jaeger-all-in-one"
ZIPKIN_PORT = 9411
_PORTS = {
    "admin.http.host-port": 14269,
    "collector.grpc-server.host-port": 14250,
    "collector.http-server.host-port": 14268,
    "collector.zipkin.host-port": ZIPKIN_PORT,
    "http-server.host-port": 5778,
    "processor.jaeger-binary.server-host-port": 6832,
    "processor.jaeger-compact.server-host-port": 6831,
    "processor.zipkin-compact.server-host-port": 5775,
    "query.grpc-server.host-port": 16685,
    "query.http-server.host-port": 16686,
    "reporter.grpc.host-port": 14250,
}


@contextmanager
def jaeger(address: str) -> Iterator[Callable[[str], list[Any]]]:
    """Listen on `address` only; yield a function that returns the traces of a service."""
    if not PROGRAM.exists():
        missing("Jaeger", "run scripts/programs --release")
    command = [PROGRAM, *(f"--{flag}={address}:{port}" for flag, port in _PORTS.items())]
    api = f"http://{address}:16686/api"

    def traces(service: str) -> list[Any]:
        return json.loads(get(f"{api}/traces?service={service}") or "{}").get("data") or []

    with tempfile.TemporaryFile() as log, subprocess.Popen(command, stderr=log) as process:
        try:
            until(lambda: process.poll() is not None or get(f"{api}/services"), "Jaeger")
            log.seek(0)
            assert process.poll() is None, log.read()[-4000:]
            yield traces
        finally:
            process.kill()
