"""Checks the request to join against the token and the data directory; joins as node or master."""

import asyncio
import ipaddress
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any

from wherry.api.errors import ConfigError, StatusError, UnavailableError
from wherry.client.clock import SystemClock
from wherry.machine import lock
from wherry.machine.default_directory import service_of
from wherry.machine.install.facts import NEIGHBOUR, InstalledRelease
from wherry.machine.join.join_token import JoinToken, parse_token
from wherry.machine.join.node import JoinNode
from wherry.machine.join.rest_client import RestClientFactory, parse_address
from wherry.machine.machine_file import FILE_NAME, JoinedMachine, parse_machine
from wherry.machine.masters.address_files import read_masters, read_or_empty
from wherry.machine.remedy_messages import StartedBy, StartMachine
from wherry.machine.settings.files import adopt_machine_yaml


def join_cluster(
    directory: Path,
    token: str,
    server: str,
    *,
    roles: tuple[str, ...],
    name: str,
    address: str,
    timeout_s: float,
    give_up: Callable[[], None] | None = None,
) -> str:
    """Join the cluster, and return the report for the user; the arguments are the command's flags.

    `give_up` is that of `JoinMaster.run`.

    Raises:
        ConfigError: a flag, the token or the directory does not fit, or the cluster refuses.
        UnavailableError: no answer.
    """
    if address:
        try:
            ipaddress.ip_address(address)
        except ValueError as error:
            raise ConfigError(f"--address: {error}") from error
    parsed = parse_token(token)
    master = "master" in roles
    if master and not parsed.key:
        raise ConfigError(
            "this token can only join a node; create a master token on a master: wherry token "
            "create --role master"
        )
    if parsed.key and not master:
        raise ConfigError("this token is a master token: add --role master")
    reach = RestClientFactory(parse_address(server))
    have = parse_machine(read_or_empty(directory / FILE_NAME))
    as_now = have is not None and name in ("", have.host.name)
    wanted = (have.host.name, address or have.host.address) if have and as_now else (name, address)
    if master:
        return _join_master(
            directory, reach, parsed, tuple(dict.fromkeys(roles)), *wanted, give_up=give_up
        )
    node = JoinNode(
        directory, reach, parsed, clock=SystemClock(), rng=SystemRandom(), timeout_s=timeout_s
    )
    report = _join_node(directory, reach, node, *wanted)
    if have and not as_now:
        report += (
            f"\nit was the node {have.host.name}, which stays in the cluster with its pods and "
            f"local volumes until: kubectl delete node {have.host.name}"
        )
    return report


def _join_node(
    directory: Path, server: RestClientFactory, node: JoinNode, name: str, address: str
) -> str:
    if node.is_already_joined(name, address) and not _is_known_as_revoked(node, name):
        return f"{directory} is complete; nothing to do"
    _refuse_in_use(directory, name)
    if any((directory / "store").glob("*.wal")):
        raise ConfigError(
            f"{directory} holds a master's store, which would no longer be started: remove the "
            "master first and then its store directory (see 'wherry docs masters'), or choose "
            "another data directory"
        )
    _refuse_old_master(server)
    host = _run_join(node.run(name or _host_name(), address), directory).host
    return f"{host.name} is a node now; start it: {StartMachine(service_of(directory))}"


def _is_known_as_revoked(node: JoinNode, name: str) -> bool:
    with suppress(UnavailableError, StatusError):  # a machine that has joined needs no master
        return asyncio.run(node.is_revoked(name))
    return False


def _join_master(
    directory: Path,
    server: RestClientFactory,
    token: JoinToken,
    roles: tuple[str, ...],
    name: str,
    address: str,
    *,
    give_up: Callable[[], None] | None,
) -> str:
    # Here: a node need not pay for the store's client.
    from wherry.machine.join.master import JoinMaster
    from wherry.machine.masters.remote_stores import make_remote_stores

    stores = partial(make_remote_stores, directory, rng=SystemRandom())
    master = JoinMaster(directory, server, token, stores, clock=SystemClock())
    if give_up is None:
        if master.is_already_joined(roles, name, address):
            return f"{directory} is complete; nothing to do"
        _refuse_in_use(directory, name)
    _refuse_old_master(server)
    host = _run_join(master.run(roles, name or _host_name(), address, give_up), directory).host
    report = f"{host.name} can be a master now; start it: {StartMachine(service_of(directory))}"
    if read_masters(directory).datastore:
        return report
    return (
        f"{report}\nits store first catches up as a learner, and votes when all its processes are "
        "ready"
    )


def _refuse_in_use(directory: Path, name: str) -> None:
    """Raise ConfigError if a command holds the data directory, unless it is this same node."""
    running = lock.current_holder(directory)
    if running and ("master" in running.roles or running.name != (name or _host_name())):
        if (service := service_of(directory)).manager is StartedBy.SYSTEMD:
            raise ConfigError(
                f"{directory} is in use by {running}: stop that first ({service.command('stop')})"
            )
        raise ConfigError(lock.in_use_message(directory, running))


def _refuse_old_master(server: RestClientFactory) -> None:
    version = asyncio.run(server.fetch_version())
    if version is not None and InstalledRelease(version).is_before(NEIGHBOUR.version):
        raise ConfigError(
            f"nothing was changed: {server.address.url} has a Wherry from before "
            f"{NEIGHBOUR.version}; upgrade that cluster first (see 'wherry docs upgrades')"
        )


def _host_name() -> str:
    return os.uname().nodename.lower()


def _run_join(joining: Coroutine[Any, Any, JoinedMachine], directory: Path) -> JoinedMachine:
    try:
        machine = asyncio.run(joining)
        adopt_machine_yaml(directory)
    except OSError as error:
        raise ConfigError(f"cannot write {directory}: {error.strerror}") from error
    return machine
