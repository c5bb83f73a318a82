"""`wherry token create`: prints a token for `wherry join`."""

from typing import Annotated, Final, Literal

import click

from wherry.cli.cluster_access_flags import DataDir
from wherry.cli.secret_output import echo_secret
from wherry.machine.default_directory import default_directory
from wherry.machine.join.new_token import create_token
from wherry.pki.node_subjects import why_invalid_node_name
from wherry.process.flags import Duration, Flag, Group

TTL_S: Final = {"node": 24 * 3600, "master": 2 * 3600}
"""Default lifetimes of tokens, which are kubeadm's."""


@click.group("token", cls=Group)
def command() -> None:
    """Make tokens for 'wherry join'."""


@command.command("create")
def create(
    *,
    role: Annotated[
        Literal["node", "master"],
        "The role that a machine with this token can take. A master token gives access to all "
        "keys of the cluster.",
    ] = "node",
    node: Annotated[
        str,
        "Only for the node of this name, which may exist: the machine then takes its place.",
        Flag(metavar="NAME"),
    ] = "",
    ttl: Annotated[
        float | None, Duration(min_s=1), "How long it can be used.  [default: node 24h, master 2h]"
    ] = None,
    data_dir: DataDir = None,
    print_join_command: Annotated[bool, "Print the whole command to run on the machine."] = False,
) -> None:
    """Print a new token for 'wherry join'. Run it on a master, as the user who runs 'wherry up'."""
    if node and role == "master":
        raise click.UsageError("--node is for a token of the role node")
    if node and (why := why_invalid_node_name(node)):
        raise click.UsageError(f"--node: {why}")
    token, address = create_token(data_dir or default_directory(), role, ttl or TTL_S[role], node)
    flags = " --role master" if role == "master" else ""
    flags += f" --name {node}" if node else ""
    join = f"wherry join {token.text}{flags} --server {address.url}"
    echo_secret(join if print_join_command else token.text)
