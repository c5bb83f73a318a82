"""`wherry join TOKEN`: make this machine a node or a master of a running cluster."""

from pathlib import Path

import click

from wherry.machine.certificates.obtain import TIMEOUT_S
from wherry.machine.directory import installed_directory
from wherry.machine.install import paths
from wherry.machine.join.run import join
from wherry.machine.settings.files import set_flag


@click.command("join", context_settings={"show_default": True})
@click.argument("token")
@click.option(
    "--server",
    required=True,
    metavar="https://HOST[:6443]",
    help="A master.",
)
@click.option(
    "--dir",
    "--data-dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Where to write; the --data-dir of 'wherry up'.  [default: the installation's, or "
    "/var/lib/wherry]",
)
@click.option(
    "--role",
    "roles",
    multiple=True,
    type=click.Choice(["master", "node"]),
    default=("node",),
    help="What this machine becomes; repeat for both. A master needs a TOKEN of 'wherry token "
    "create --role master'.",
)
@click.option("--name", default="", help="The node's name.  [default: the host name]")
@click.option(
    "--address",
    default="",
    metavar="IP",
    help="Where others reach it.  [default: our address on the way to the server]",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.FloatRange(min=1),
    default=TIMEOUT_S,
    help="Seconds to wait for each certificate of a node.",
)
@click.option(
    "--proxy-mode",
    type=click.Choice(["iptables", "nftables"]),
    help="How this node programs Services.  [default: iptables]",
)
def command(
    token: str,
    server: str,
    directory: Path | None,
    roles: tuple[str, ...],
    name: str,
    address: str,
    timeout_s: float,
    proxy_mode: str | None,
) -> None:
    """Make this machine a node, or a master, of the cluster that TOKEN is for.

    A node's TOKEN is in a master's join.token, or made by 'wherry token create'.
    """
    directory = directory or installed_directory() or paths.DATA
    report = join(
        directory, token, server, roles=roles, name=name, address=address, timeout_s=timeout_s
    )
    click.echo(report)
    if proxy_mode:
        set_flag(directory, "proxy-mode", proxy_mode)
        click.echo(f"'wherry up' will use --proxy-mode {proxy_mode}")
