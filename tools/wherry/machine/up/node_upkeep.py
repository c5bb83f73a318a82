"""Keeps a node's certificates valid, and its list of API servers current."""

import asyncio
import contextlib
from functools import partial
from random import Random

from wherry.api.errors import ConfigError
from wherry.api.kinds import ENDPOINTS
from wherry.api.objects import ObjectMeta, View
from wherry.client.grpc_api import GrpcApi
from wherry.client.grpc_channel import RARE_PING_S
from wherry.client.informer import Informer
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.certificates.renewal import CertificateRenewer
from wherry.machine.certificates.validity_period import REJOIN
from wherry.machine.machine_file import grpc_endpoints
from wherry.machine.masters.address_files import (
    write_address_files,
)
from wherry.machine.process_plan import (
    MachineConfig,
    agent_identity,
)
from wherry.machine.unwritable_disk import RetriedWrite
from wherry.pki.certificates import certificate_hosts, has_key
from wherry.pki.node_subjects import LOCAL_NAMES, node_certificate_subjects
from wherry.process.run import ProcessRuntime


class _Address(View, frozen=True):
    ip: str = ""


class _Subset(View, frozen=True):
    addresses: tuple[_Address, ...] = ()


class Endpoints(View, frozen=True):
    """The IP addresses of an Endpoints object.

    This view is separate because importing the controllers' would load every kind.
    """

    metadata: ObjectMeta = ObjectMeta()
    subsets: tuple[_Subset, ...] = ()


def finish_interrupted_renewal(machine: MachineConfig) -> None:
    """Finish a renewal of the node's certificates that a crash interrupted.

    Raises:
        ConfigError: there are no certificates, or a pair is damaged.
    """
    pairs = KeyPairFiles(machine.pki_directory)
    subjects = node_certificate_subjects(machine.host.name, machine.host.address)
    for name in subjects:
        pairs.finish_replacement(name)
    missing = [pairs.path(name, "crt") for name in subjects if not pairs.read(name)]
    if missing:
        raise ConfigError(
            f"{missing[0]} is missing: this machine is no node of a cluster yet; "
            "run 'wherry join TOKEN --server https://MASTER:6443' first"
        )
    for name in subjects:
        if not _is_key_pair(pairs.read(name), pairs.read(name, "key")):
            raise ConfigError(
                f"{pairs.path(name, 'crt')} and {name}.key are damaged or do not belong together: "
                f"to get new ones, {REJOIN}"
            )


def _is_key_pair(certificate: bytes, key: bytes) -> bool:
    try:
        return has_key(certificate, key)
    except ValueError:
        return False


def why_address_not_in_certificate(machine: MachineConfig) -> str | None:
    """Return a message if a worker's agent certificate lacks its current address, else None."""
    if not machine.is_worker or machine.host.address in LOCAL_NAMES:  # the API servers' own
        return None
    with contextlib.suppress(OSError, ValueError):
        if machine.host.address not in certificate_hosts(
            KeyPairFiles(machine.pki_directory).read(agent_identity(machine.host))
        ):
            if machine.detects_address:
                return (
                    f"the node waits for a certificate for its new address {machine.host.address}"
                )
            return (
                f"the node's certificate is not for {machine.host.address}, so 'kubectl logs' and "
                f"'exec' fail; run 'wherry join' again with --address {machine.host.address}"
            )
    return None


def connect_as_node(machine: MachineConfig, rng: Random) -> GrpcApi:
    """Return a client of the API servers with the agent's certificate."""
    pairs = KeyPairFiles(machine.pki_directory)
    agent = agent_identity(machine.host)
    return GrpcApi(
        [f"file://{machine.api_servers_file}"],
        ca=pairs.path("ca", "crt"),
        cert=pairs.path(agent, "crt"),
        key=pairs.path(agent, "key"),
        rng=rng,
        ping_s=RARE_PING_S,
    )


async def maintain_node(
    machine: MachineConfig, lists: RetriedWrite, runtime: ProcessRuntime
) -> None:
    """Keep a node's certificates valid and its list of API servers current, as that node."""
    pairs = KeyPairFiles(machine.pki_directory)
    agent = agent_identity(machine.host)
    subjects = node_certificate_subjects(machine.host.name, machine.host.address)
    api = connect_as_node(machine, runtime.rng)
    renewal = CertificateRenewer(
        pairs,
        subjects,
        api,
        requester=subjects[agent].user,
        clock=runtime.clock,
        rng=runtime.rng,
        addresses={agent: machine.host.address} if machine.detects_address else None,
    )
    runtime.health.add_problem("renewal", renewal.problem)

    # Endpoints name the masters that live: a list that a majority wrote has one of every later
    # majority. It stays on disk for a start while the first master is dead.
    masters: Informer[Endpoints] = Informer(
        api,
        ENDPOINTS,
        Endpoints,
        namespace="default",
        fields="metadata.name=kubernetes",
        rng=runtime.rng,
    )
    port = int(machine.grpc_endpoints[0].rpartition(":")[2])

    def on_endpoints_changed(_old: Endpoints | None, new: Endpoints | None) -> None:
        subsets = new.subsets if new is not None else ()
        addresses = sorted({address.ip for subset in subsets for address in subset.addresses})
        if addresses:  # a master on loopback publishes none
            lists.try_write(
                partial(
                    write_address_files,
                    machine,
                    grpc_endpoints(addresses, port, first=addresses[0]),
                )
            )

    masters.add_listener(on_endpoints_changed)
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(renewal.run())
            group.create_task(masters.run())
    finally:
        await api.close()
