"""`wherry datastore`: moves a cluster to etcd, and removes a master from a cluster there."""

import asyncio
import logging
from typing import Annotated

import click

from wherry.api.errors import ConfigError
from wherry.api.families import join_host_port
from wherry.cli.cluster_access_flags import DataDir
from wherry.client.clock import SystemClock
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.flags import Datastore
from wherry.machine.datastore.move import move_to_etcd
from wherry.machine.datastore.startup_store_check import cluster_id
from wherry.machine.default_directory import default_directory
from wherry.machine.masters.address_files import read_masters
from wherry.machine.status.probes import probe_readiness
from wherry.process.flags import Duration, Group, Word


@click.group("datastore", cls=Group)
def command() -> None:
    """Move the cluster to an etcd that you run."""


@command.command("move")
def move_command(
    *,
    datastore: Datastore,
    data_dir: DataDir = None,
    timeout: Annotated[
        float, Duration(min_s=1), "How long to wait for the masters in each step."
    ] = 120,
) -> None:
    """Copy all objects to an empty etcd, and have every master use it; run it on any master.

    The API is down meanwhile, and pods keep running. Every master needs the three files at the
    same paths. If the command is interrupted, the cluster goes on by itself, on one of the stores.
    """
    directory = (data_dir or default_directory()).absolute()
    logging.disable(logging.WARNING)  # the clients warn of each restart
    asyncio.run(move_to_etcd(directory, datastore, click.echo, SystemClock(), timeout))
    click.echo("the cluster is on etcd; each master keeps its old store in store.replaced-N")


@command.command("remove-master")
def remove_master(*, name: Word, data_dir: DataDir = None) -> None:
    """Remove a master that is gone for good from a cluster on etcd."""
    directory = (data_dir or default_directory()).absolute()
    cluster = read_masters(directory)
    if not (datastore := cluster.datastore):
        raise ConfigError("this is not a master on etcd: see 'wherry docs masters#remove-a-master'")

    async def remove_master() -> None:
        async with etcd_key_copy.open_etcd(datastore, cluster_id(directory)) as etcd:
            hosts = {host.name: host.address for host in await etcd_key_copy.read_hosts(etcd)}
            if name not in hosts:
                raise ConfigError(
                    f"there is no master {name}; etcd lists {', '.join(hosts) or 'none'}"
                )
            if not (
                await probe_readiness(
                    directory, join_host_port(hosts[name], cluster.ports["secure"])
                )
            ).failure:
                raise ConfigError(
                    f"{name} is running: stop it first, or run 'wherry uninstall' there"
                )
            await etcd_key_copy.remove_host(etcd, name)

    asyncio.run(remove_master())
    click.echo(f"removed {name}; it registers itself again if it starts")
