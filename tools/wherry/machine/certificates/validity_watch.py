"""Watches the clock against a machine's certificates, and against those of the other masters.

A master with the authority's key issues its certificates anew whenever they are not valid, so it
works with any clock inside the authority's validity. Its own certificates then do not show that
its clock is wrong; those of the other masters do.
"""

import asyncio
import logging
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.api.families import join_host_port
from wherry.http.client import connect
from wherry.machine.certificates.validity_period import (
    REJOIN,
    SET_CLOCK,
    validity_period,
    validity_problem,
)
from wherry.machine.default_directory import service_of
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.masters.address_files import read_api_servers
from wherry.machine.process_plan import MachineConfig, plan_processes
from wherry.machine.remedy_messages import SetFlags
from wherry.pki.tls import TlsFiles, client_context

log = logging.getLogger(__name__)
CLOCK_S: Final = 10.0
"""How often the clock is compared with the dates of the certificates."""
ISSUE_S: Final = 86_400.0
"""How often a master reads its certificates; they are issued anew a month before their end."""
RETRY_S: Final = 60.0
PEERS_S: Final = 60.0
_CONNECT_S: Final = 10.0


def issue_certificates(cluster: ClusterInitOptions, now_s: float) -> list[str]:
    """Issue a master's missing or invalid certificates; return the names of the files written.

    If the old ones were invalid at `now_s`, a warning points to the clock.

    Raises:
        ConfigError: as `initialise_cluster`.
    """
    why = validity_problem(_read_existing_files([cluster.directory / "pki/apiserver.crt"]), now_s)
    written = initialise_cluster(cluster, now_s=now_s)
    if why and "pki/apiserver.crt" in written:
        log.warning("%s: issued new ones, also in admin.kubeconfig; %s", why, SET_CLOCK)
    return written


async def keep_certificates_issued(cluster: ClusterInitOptions, clock: Clock) -> None:
    """Reissue a master's certificates before they expire, or when the clock leaves their dates.

    Its processes notice that the files changed.
    """
    loop = asyncio.get_running_loop()
    pki = cluster.directory / "pki"
    said = ""
    while True:
        began_s = loop.time()
        begin_s, end_s = validity_period(
            _read_existing_files([pki / "apiserver.crt", pki / "admin.crt"])
        )
        while True:
            await asyncio.sleep(RETRY_S if said else CLOCK_S)
            if said or loop.time() - began_s >= ISSUE_S or not begin_s <= clock.now() <= end_s:
                break
        try:
            for name in issue_certificates(cluster, clock.now()):
                log.info("wrote %s", cluster.directory / name)
        except ConfigError as error:
            if str(error) != said:
                log.warning("cannot keep the certificates valid: %s", error)
            said = str(error)
        else:
            said = ""


def why_not_valid(machine: MachineConfig, now_s: float, *, issues: bool) -> str | None:
    """Return a problem message if the machine's certificates are not valid at `now_s`, or None.

    Args:
        machine: The machine whose CA and process certificates are checked.
        now_s: What the clock shows.
        issues: `keep_certificates_issued` runs: only the authority's dates can stay wrong.
    """
    ca = machine.pki_directory / "ca.crt"
    if why := validity_problem(_read_existing_files([ca]), now_s):
        other = (
            f"remove {ca} and start again, which reissues it with the same key, then copy it "
            "to the other machines"
            if issues
            else f"copy a valid {ca.name} from a master"
        )
        return f"{why}; {SET_CLOCK}; if it is right, {other}"
    if not issues and (
        why := validity_problem(_read_existing_files(_certificates_in_use(machine)), now_s)
    ):
        other = REJOIN if machine.is_worker else "run 'wherry init --renew' and copy the files here"
        return f"{why}; {SET_CLOCK}; if it is right, {other}"
    return None


def _certificates_in_use(machine: MachineConfig) -> list[Path]:
    """Return the certificates that the machine's processes are started with."""
    words = {word for planned in plan_processes(machine) for word in planned.arguments}
    return sorted(path for path in machine.pki_directory.glob("*.crt") if str(path) in words)


def _read_existing_files(paths: Sequence[Path]) -> list[bytes]:
    found = []
    for path in paths:
        try:
            found.append(path.read_bytes())
        except OSError:
            continue  # the process that needs it says so
    return found


class PeerClockChecker:
    """Detects a wrong clock from the validity dates of other machines' API server certificates.

    Args:
        machine: The local machine.
        tls: Its certificate as a client.
        clock: Its clock.
    """

    def __init__(self, machine: MachineConfig, tls: TlsFiles, clock: Clock) -> None:
        self._machine = machine
        self._tls = tls
        self._clock = clock
        self.problem: str | None = None

    async def run(self) -> None:
        """Check the other API servers' certificates periodically and set `problem`, for ever."""
        while True:
            await self.check_peers()
            await asyncio.sleep(CLOCK_S if self.problem else PEERS_S)

    async def check_peers(self) -> None:
        """Fetch each other API server's certificate once, and update `problem`.

        The problem is a certificate that is invalid by the local clock or, on a node, no server
        answering.
        """
        machine = self._machine
        own = (
            "" if machine.is_worker else join_host_port(machine.host.address, machine.ports["grpc"])
        )
        try:
            doors = [door for door in read_api_servers(machine) if door != own]
            context = client_context(self._tls, check_hostname=False) if doors else None
        except (OSError, ConfigError):
            return  # between two renames of a renewal
        shown: dict[str, bytes] = {}
        if context is not None:
            # Verification would fail for the very dates that are to be read. Nothing is sent,
            # and what is read only goes into a message.
            context.verify_mode = ssl.CERT_NONE
            context.set_alpn_protocols(["h2"])
            found = await asyncio.gather(
                *(_fetch_server_certificate(door, context) for door in doors)
            )
            shown = {door: one for door, one in zip(doors, found, strict=True) if one}
        self.problem = _find_clock_problem(shown, self._clock.now())
        if machine.is_worker and doors and not shown:
            moved = {"apiserver": "HOST:PORT"}
            self.problem = (
                f"no API server answers at {', '.join(doors)}; start a master, or if its address "
                f"has changed, {SetFlags(service_of(machine.directory), moved)}"
            )


def _find_clock_problem(shown: dict[str, bytes], now_s: float) -> str | None:
    for door, certificate in sorted(shown.items()):
        if why := validity_problem([certificate], now_s, f" of the API server at {door}"):
            return f"{why}; set the clock of the machine where it is wrong ('timedatectl')"
    return None


async def _fetch_server_certificate(door: str, context: ssl.SSLContext) -> bytes:
    """Return the certificate (PEM) of the server at HOST:PORT, b"" if none answers."""
    host, _, port = door.rpartition(":")
    try:
        async with asyncio.timeout(_CONNECT_S):
            writer = (await connect(host.strip("[]"), int(port), context)).writer
    except (OSError, ValueError):
        return b""
    tls = writer.get_extra_info("ssl_object")
    shown = tls.getpeercert(binary_form=True) if tls is not None else None
    writer.transport.abort()
    return ssl.DER_cert_to_PEM_cert(shown).encode() if shown else b""
