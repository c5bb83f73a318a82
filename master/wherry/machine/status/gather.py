"""Gathers the facts for `wherry status` from the data directory and the running processes."""

import asyncio
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from random import SystemRandom
from typing import Final

from cryptography import x509

from wherry.api.duration import parse_duration
from wherry.api.errors import ConfigError, UnavailableError
from wherry.machine import lock
from wherry.machine.backup.contents import LAST_START, UNFINISHED, LastStart
from wherry.machine.backup.last_backup import read_last_backup
from wherry.machine.last_start import known_start
from wherry.machine.masters import lists
from wherry.machine.masters.stores import RemoteStores
from wherry.machine.status.report import (
    Certificate,
    Facts,
    Master,
    Process,
    Saved,
)
from wherry.pki.tls import TlsFiles
from wherry.process import health
from wherry.store.backup.schedule import Schedule, format_name, parse_name

_ASKS: Final = 3
"""How often a silent process is asked: a busy one may need more than one probe's time."""


async def gather(directory: Path, now_s: float) -> Facts:
    """Read the data directory, and ask the processes that run on it.

    Raises:
        OSError: it is no data directory, or another user's.
    """
    holder, start = lock.holder(directory), known_start(directory)
    markers = {UNFINISHED: "wherry restore", lists.UNFINISHED: "wherry join"}
    unfinished = next((by for name, by in markers.items() if (directory / name).exists()), "")
    name = (holder and holder.name) or str(start.flags.get("name", ""))
    certificates = () if unfinished else tuple(_certificates(directory / "pki", name, start))
    ports = holder.health_ports if holder else {}
    processes = await asyncio.gather(*(_process(*each) for each in ports.items()))
    metrics = await _metrics(ports["store"]) if "store" in ports else {}
    stored = metrics.get("etcd_mvcc_db_total_size_in_use_in_bytes")
    store, record, backup = directory / "store", directory / LAST_START, read_last_backup(directory)
    disk = os.statvfs(store if store.exists() else directory)
    return Facts(
        directory=str(directory),
        now_s=now_s,
        holder=str(holder or ""),
        processes=processes,
        problems=holder.problems if holder else {},
        unfinished=unfinished,
        started_at_s=record.stat().st_mtime if record.exists() else None,
        free_bytes=disk.f_bavail * disk.f_frsize,
        read_only=bool(disk.f_flag & os.ST_RDONLY),
        stored_bytes=None if stored is None else int(stored),
        quota_bytes=int(metrics.get("etcd_server_quota_backend_bytes", 0)),
        certificates=certificates,
        masters=await _masters(directory, running="store" in ports),
        backup=Saved(backup.file, backup.saved_at) if backup else None,
        snapshot=_snapshot(
            Path(str(start.flags.get("snapshot-dir", directory / "snapshots"))), name
        ),
        snapshot_interval_s=_interval_s(start),
    )


async def _ask(port: int, path: str) -> tuple[bool, str] | None:
    for _ in range(_ASKS):
        if (answer := await health.fetch(port, path)) is not None:
            return answer
    return None


async def _process(name: str, port: int) -> Process:
    answer = await _ask(port, "/readyz")
    if answer is None:
        return Process(name, "it does not answer")
    ready, body = answer
    return Process(
        name, "" if ready else health.failed_checks(body), await health.problems(port) or {}
    )


async def _metrics(port: int) -> Mapping[str, float]:
    """Return the samples without labels."""
    _, body = await _ask(port, "/metrics") or (False, "")
    found = {}
    for line in body.splitlines():
        name, _, value = line.partition(" ")
        with suppress(ValueError):
            found[name] = float(value)
    return found


def _certificates(pki: Path, name: str, start: LastStart) -> Iterator[Certificate]:
    """Yield the certificates that this machine uses; pki/ may also hold those of other names."""
    for path in sorted(pki.iterdir()):
        kind, _, owner = path.stem.partition("-")
        others = kind in ("store", "agent") and name not in ("", owner)
        unused = kind == "hollow" and start.flags.get("runtime") == "cri"
        if path.suffix != ".crt" or others or unused:
            continue
        try:
            found = x509.load_pem_x509_certificate(path.read_bytes())
        except ValueError:
            yield Certificate(path.name, None)
        else:
            valid = (found.not_valid_before_utc.timestamp(), found.not_valid_after_utc.timestamp())
            yield Certificate(path.name, valid)


async def _masters(directory: Path, *, running: bool) -> list[Master]:
    cluster, pki = lists.read_masters(directory), directory / "pki"
    if not running or len(cluster.masters) < 2:
        return [Master(master.name) for master in cluster.masters]
    tls = TlsFiles(pki / "apiserver.crt", pki / "apiserver.key", pki / "ca.crt")
    try:
        members, answering = await RemoteStores(tls, rng=SystemRandom()).members(cluster)
    except (UnavailableError, ConfigError):
        return [Master(master.name, answers=False) for master in cluster.masters]
    return [Master(one.key, one.name in answering, one.learner) for one in members]


def _snapshot(directory: Path, name: str) -> Saved | None:
    """Return this master's newest scheduled snapshot."""
    found = (parse_name(path.name) for path in directory.glob("*.snap"))
    own = [one for one in found if one is not None and name in ("", one.member)]
    newest = max(own, key=lambda one: one.at_s, default=None)
    return Saved(str(directory / format_name(newest)), newest.at_s) if newest else None


def _interval_s(start: LastStart) -> float:
    try:
        return parse_duration(str(start.flags["snapshot-interval"]))
    except (KeyError, ValueError):
        return Schedule().interval_s
