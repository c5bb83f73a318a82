"""`wherry SUBCOMMAND`: the entry point of all processes and tools.

A subcommand's module is imported only when it is asked for: `wherry dns` does not pay for
the API server's imports.
"""

import gc
import importlib
import os
import sys
from typing import Final

import click

from wherry.api.errors import WherryError
from wherry.system import release

SUBCOMMANDS: Final = {
    "store": ("wherry.store.command", "Replicated key-value store (as etcd)."),
    "apiserver": ("wherry.apiserver.command", "Kubernetes API server, REST and gRPC."),
    "scheduler": ("wherry.scheduler.command", "Binds pods to nodes."),
    "controller-manager": ("wherry.controllers.command", "Runs the controllers."),
    "agent": ("wherry.agent.command", "Node agent (as the kubelet)."),
    "overlay": ("wherry.overlay.command", "Pod network between nodes (as flannel)."),
    "proxy": ("wherry.proxy.command", "Services as packet filter rules (as kube-proxy)."),
    "dns": ("wherry.dns.command", "Cluster DNS on every node (as CoreDNS)."),
    "image": ("wherry.cli.image", "Give images to nodes without a registry."),
    "ingress": (
        "wherry.addons.ingress.command",
        "Ingress and Gateway controller with HAProxy, in a pod of your own.",
    ),
    "install": ("wherry.cli.install", "Install or upgrade Wherry on this machine, as a service."),
    "uninstall": ("wherry.cli.uninstall", "End this machine's pods, and remove the installation."),
    "init": ("wherry.cli.init", "Make a cluster's authority, certificates and kubeconfig."),
    "join": ("wherry.cli.join", "Make this machine a node or master of a running cluster."),
    "kubeconfig": (
        "wherry.cli.kubeconfig_command",
        "Add a cluster to kubectl's own configuration.",
    ),
    "secrets-encrypt": ("wherry.cli.secrets_encrypt", "Encrypt stored Secrets, check the disk."),
    "token": ("wherry.cli.token_command", "Make tokens for 'wherry join'."),
    "rotate": ("wherry.cli.rotate", "Replace the join token, the ServiceAccount key or the CA."),
    "up": ("wherry.cli.up", "Run and supervise all processes of this machine."),
    "test": (
        "wherry.testing.command.test",
        "Run any program with a new cluster, and a fork for each test.",
    ),
    "sweep": (
        "wherry.testing.command.sweep",
        "Run a test with a fault at each write of an operator.",
    ),
    "envtest": ("wherry.cli.envtest", "Stand in for etcd and kube-apiserver in Go tests."),
    "status": ("wherry.cli.status", "Say what runs here, what is wrong, and what helps."),
    "backup": ("wherry.cli.backup", "Save the store and all keys of a master to one file."),
    "restore": ("wherry.cli.restore", "Make this machine a master again, from a backup."),
    "recovery": ("wherry.cli.recovery", "Name the backup location, and write the recovery file."),
    "why": ("wherry.cli.why", "Say why an object is as it is, and what would help."),
    "alerts": ("wherry.cli.alerts", "Send a test message to the destinations of alerts."),
    "history": ("wherry.cli.history", "Show who changed an object, when, and what."),
    "dashboard": ("wherry.cli.dashboard", "Show the cluster in a browser, now and in the past."),
    "stack": ("wherry.cli.stack", "Run Compose files: deploy, ls, ps, rm, convert."),
    "volume": (
        "wherry.cli.volume.command",
        "The files of claims: import, export, move, back up, restore.",
    ),
    "cluster": ("wherry.cli.cluster", "Link clusters, to share exported Services: link, unlink."),
    "logs": ("wherry.cli.logs", "Search and follow the logs of many pods, also deleted ones."),
}

_IMPORTED_OBJECTS: Final = 200_000
"""No garbage collection until so many objects exist. During imports it takes a tenth of the time,
and leaves holes in pages that forked processes would otherwise share."""


class _Lazy(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        del ctx
        return [*SUBCOMMANDS, *sorted(self.commands)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in SUBCOMMANDS:
            return super().get_command(ctx, cmd_name)
        command = importlib.import_module(SUBCOMMANDS[cmd_name][0]).command
        if not isinstance(command, click.Command):
            raise TypeError(f"{SUBCOMMANDS[cmd_name][0]}.command is no click command")
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        del ctx
        rows = [(name, about) for name, (_, about) in SUBCOMMANDS.items()]
        rows += [(name, c.get_short_help_str()) for name, c in sorted(self.commands.items())]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


@click.command(cls=_Lazy, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(
    None, "-V", "--version", package_name="wherry", message="%(prog)s %(version)s"
)
def wherry() -> None:
    """Wherry: a small, real Kubernetes-compatible cluster."""


@wherry.command()
def version() -> None:
    """Print Wherry's version and git revision."""
    click.echo(f"wherry {release.describe()}")


def main() -> None:
    """Entry point: errors that are the user's become one line and exit code 2."""
    # gRPC reads this when it is imported, which only happens below: its fork handlers would
    # write a warning for every command that the proxy or the agent starts.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    gc.set_threshold(_IMPORTED_OBJECTS)
    try:
        wherry()
    except WherryError as error:
        click.echo(f"wherry: {error}", err=True)
        sys.exit(2)
