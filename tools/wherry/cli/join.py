"""`wherry join TOKEN`: make this machine a node or a master of a running cluster."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated, Literal

import click

from wherry.api.errors import ConfigError
from wherry.cli.cluster_access_flags import DATA_DIR_HELP
from wherry.cli.shared_flags import Yes
from wherry.machine import lock
from wherry.machine.certificates.signing_request import TIMEOUT_S
from wherry.machine.default_directory import default_directory, is_installed, service_of
from wherry.machine.install.system_commands import as_root
from wherry.machine.join.join_entry_point import join_cluster
from wherry.machine.join.join_token import parse_token
from wherry.machine.join.rest_client import parse_address
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.remedy_messages import StartMachine
from wherry.machine.settings.files import set_flags
from wherry.machine.settings.last_start import last_settings
from wherry.process.flags import DIRECTORY, Argument, Command, Duration, Flag


@click.command("join", cls=Command)
def command(
    *,
    token: Annotated[str, Argument(metavar="[TOKEN]")] = "",
    server: Annotated[str, "A master.", Flag(metavar="https://HOST[:6443]")] = "",
    again: Annotated[
        bool,
        "On a master: set its store aside, and join the cluster that the other masters run, as "
        "after a restore. It needs TOKEN and --server only if that cluster has other keys.",
    ] = False,
    directory: Annotated[
        Path | None,
        DIRECTORY,
        DATA_DIR_HELP,
        Flag("--data-dir", "--dir"),
    ] = None,
    roles: Annotated[
        tuple[Literal["master", "node"], ...],
        "What this machine becomes; repeat for both. A master needs a TOKEN of 'wherry token "
        "create --role master'.",
        Flag("--role"),
    ] = ("node",),
    name: Annotated[str, "The node's name.  [default: the host name]"] = "",
    address: Annotated[
        str,
        "The address at which others reach it.  [default: the one that routes to the server]",
        Flag(metavar="IP"),
    ] = "",
    timeout_s: Annotated[
        float,
        Duration(min_s=1),
        "How long to wait for each certificate of a node.",
        Flag("--timeout"),
    ] = TIMEOUT_S,
    proxy_mode: Annotated[
        Literal["iptables", "nftables"] | None,
        "How this node programs Services.  [default: iptables]",
    ] = None,
    yes: Yes = False,
) -> None:
    """Make this machine a node, or a master, of the cluster that TOKEN is for.

    A node's TOKEN is in a master's join.token, or made by 'wherry token create'.
    """
    directory = directory or default_directory()
    if not (again or token) or (token and not server):
        raise click.UsageError("give TOKEN and --server, or --again on a master")
    if again:
        _join_again(directory.absolute(), token, server, timeout_s, yes=yes)
        return
    report = join_cluster(
        directory, token, server, roles=roles, name=name, address=address, timeout_s=timeout_s
    )
    click.echo(report)
    if proxy_mode:
        set_flags(directory, {"proxy-mode": proxy_mode})
        click.echo(f"'wherry up' will use --proxy-mode {proxy_mode}")


def _join_again(directory: Path, token: str, server: str, timeout_s: float, *, yes: bool) -> None:
    # Late: a node need not pay for the store's modules.
    from wherry.cli.confirmation_flags import ask_consent
    from wherry.machine.installer import Installer
    from wherry.machine.join import again

    own = last_settings(directory)
    if not own.name or "master" not in own.role:
        raise ConfigError(f"--again is for a master, and none has run in {directory}")
    host = ClusterHost(own.name, own.address)
    addresses = again.addresses_to_ask(directory, host, server and parse_address(server).host)
    installer = Installer(repairs=True, snapshot=False) if is_installed(directory) else None

    def give_up() -> None:
        if installer:
            installer.stop()
        with lock.lock_data_directory(directory, "wherry join"):
            if token:
                kept = again.give_up_cluster(directory, parse_token(token))
            else:
                kept = asyncio.run(
                    again.follow_other_masters(directory, host, addresses, click.echo)
                )
        if kept:
            click.echo(f"Its old store is kept in {kept}.")

    with as_root("join") if installer else nullcontext():
        click.echo("This master stops, and sets its store aside: writes that only it has are lost.")
        ask_consent(yes=yes)
        if token:
            join_cluster(
                directory,
                token,
                server,
                roles=tuple(own.role),
                name=host.name,
                address=host.address,
                timeout_s=timeout_s,
                give_up=give_up,
            )
        else:
            give_up()
        if installer:
            installer.start()
            click.echo(f"{host.name} is a master of the cluster again.")
        else:
            click.echo(f"Start it: {StartMachine(service_of(directory))}")
