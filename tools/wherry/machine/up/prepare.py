"""Checks the machine, and writes the files that its processes need."""

import contextlib
import ipaddress
import logging
import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.machine import addons, preflight
from wherry.machine.certificates.front_proxy import ensure_front_proxy
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.certificates.reloading_store_connections import CertificateReloadingNetwork
from wherry.machine.certificates.validity_watch import issue_certificates
from wherry.machine.datastore.startup_store_check import check_store, cluster_id
from wherry.machine.init import ClusterInitOptions, parse_host, prepare_token_file
from wherry.machine.life_cycle import refuse_unusable
from wherry.machine.machine_name import resolve_machine_name
from wherry.machine.masters.address_files import (
    read_api_servers,
    read_masters,
    write_address_files,
    write_masters,
)
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.masters.former_masters import former_quorum_message
from wherry.machine.masters.membership import known_masters
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import (
    PORTS,
    MachineConfig,
)
from wherry.machine.ranges import ClusterRanges
from wherry.machine.shared.start_check import refuse_harmful_start
from wherry.machine.unwritable_disk import retry_until_writable
from wherry.machine.up.floating_api_address import check_api_address, check_certificate
from wherry.machine.up.node_upkeep import finish_interrupted_renewal
from wherry.pki.tls import TlsFiles
from wherry.store.members import membership
from wherry.store.rpc.cluster_pin import pin_file, read_pin

log = logging.getLogger(__name__)


def own_host(name: str, address: str) -> ClusterHost:
    """Return this machine's `ClusterHost` from `--name` (default: the host name) and `--address`.

    Raises:
        ConfigError: the name or the address cannot be used.
    """
    try:
        ipaddress.IPv4Address(address)
    except ValueError as error:
        raise ConfigError(
            f"--address {address!r} is not an IPv4 address: give the one at which others reach "
            "this machine"
        ) from error
    try:
        return parse_host(f"{name or os.uname().nodename.lower()}={address}")
    except ConfigError as error:
        raise ConfigError(f"{error}; choose another --name") from error


async def prepare_machine(
    machine: MachineConfig, name: str, clock: Clock
) -> tuple[MachineConfig, ClusterInitOptions | None]:
    """Check the machine and write the files that its processes need; wait while its disk is full.

    Returns:
        The machine as it is to run, and the arguments of `initialise` if it issues certificates.
    """
    machine = await retry_until_writable(
        machine.directory, partial(_run_start_checks, machine, name)
    )
    await refuse_harmful_start(machine)
    if machine.api_address:
        network = CertificateReloadingNetwork(TlsFiles.for_identity(machine.directory, "apiserver"))
        with contextlib.suppress(OSError, ConfigError):  # the certificate is made below
            if await former_quorum_message(machine.directory, network):
                machine = replace(machine, yields_address=True)
    return await retry_until_writable(machine.directory, partial(_write_files, machine, clock))


def _run_start_checks(machine: MachineConfig, name: str) -> MachineConfig:
    refuse_unusable(machine.directory)
    machine = _with_own_name(machine, name)
    if "master" in machine.roles and not machine.ephemeral:
        check_store(machine)
    # A crash in `wherry rotate ca` may have split the pair.
    KeyPairFiles(machine.pki_directory).finish_replacement("ca")
    preflight.run_preflight(machine)
    check_api_address(machine)
    if "proxy" in machine.disabled:
        log.warning("--disable proxy: Services and NetworkPolicies need another implementation")
    elif "network-policy" in machine.disabled:
        log.warning("--disable network-policy: NetworkPolicies need another implementation")
    return machine


def _write_files(
    machine: MachineConfig, clock: Clock
) -> tuple[MachineConfig, ClusterInitOptions | None]:
    cluster = None
    if "master" in machine.roles and machine.masters == (machine.host,):
        cluster = ClusterInitOptions(
            machine.directory,
            machine.masters,
            (machine.host,),
            machine.service_cidr,
            machine.ports["secure"],
            hollow="node" in machine.roles and machine.runtime == "hollow",
            sans=(*machine.sans, *machine.extra_addresses, *filter(None, [machine.api_address])),
            api_address=machine.own_api_address,
        )
        issue_certificates(cluster, clock.now())
    elif machine.sans:
        raise ConfigError(
            "--tls-san: the certificate is not made here; give it to 'wherry init', which makes "
            "the certificates of several masters"
        )
    machine = replace(_with_masters(machine), signs=(machine.pki_directory / "ca.key").exists())
    if machine.is_worker:
        finish_interrupted_renewal(machine)
    if "master" in machine.roles:
        prepare_token_file(machine.directory)
        machine.manifests_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for note in addons.image_warnings(machine):
            log.warning("%s", note)
        addons.write_manifests(machine.manifests_directory, machine.addons)
        addons.ensure_addon_certificates(machine)
        check_certificate(machine)
        made = ensure_front_proxy(machine.pki_directory, now_s=clock.now())
        machine = replace(machine, front_proxy=made, datastore_id=cluster_id(machine.directory))
    return machine, cluster


def _with_own_name(machine: MachineConfig, given: str) -> MachineConfig:
    master = "master" in machine.roles
    if machine.ephemeral or not (master or machine.is_worker):
        return machine
    was = machine.host
    host = replace(
        was,
        name=resolve_machine_name(machine.directory, given, was.name, was.address, master=master),
    )
    return replace(
        machine, host=host, masters=tuple(host if m == was else m for m in machine.masters)
    )


def _with_masters(machine: MachineConfig) -> MachineConfig:
    """Return `machine` with the masters from `cluster.yaml` added, and write the master lists."""
    if "master" not in machine.roles:
        write_address_files(machine, read_api_servers(machine))
        return machine
    if machine.ephemeral:
        write_address_files(machine)
        return machine
    known = known_masters(machine.masters, read_masters(machine.directory).masters)
    remember_masters(machine, known.masters)
    # After a restore, `--master` still names those who began a cluster that has ended.
    founded = membership.cluster_id([each.name for each in known.masters])
    has_followed = read_pin(pin_file(machine.directory / "store.sock")) not in ("", founded)
    joins = known.joins or (has_followed and len(known.masters) > 1)
    return replace(machine, masters=known.masters, joins=joins)


def remember_masters(machine: MachineConfig, masters: Sequence[ClusterHost]) -> None:
    """Write the masters into `cluster.yaml` and into the lists that the processes read."""
    flags: dict[str, str | int] = {
        **ClusterRanges(pods=machine.cluster_cidr).flags,
        "service-cidr": machine.service_cidr,
        "cluster-signing-duration": machine.signing_duration,
        **machine.datastore.flags,
    }
    if machine.api_address:
        flags["api-address"] = machine.api_address
    if machine.ports != PORTS:
        flags["ports-from"] = min(machine.ports.values())
    write_masters(machine.directory, ClusterFile(tuple(masters), flags))
    write_address_files(replace(machine, masters=tuple(masters)))


def discard_directory(directory: Path) -> None:
    """Remove a data directory, but not the files of volumes that are still mounted in it."""
    from wherry.agent.storage.drivers.base import unmount_and_remove
    from wherry.agent.storage.mounts import LinuxMounter  # late: `up` stays small while it runs

    with contextlib.suppress(OSError):
        unmount_and_remove(directory, LinuxMounter())
