"""The table of `wherry`'s commands, by the headings of `wherry --help`. Pure."""

from typing import Final, NamedTuple


class Entry(NamedTuple):
    """A `wherry` subcommand: the module that defines `command`, and its line in `wherry --help`."""

    module: str
    about: str


HEADINGS: Final = {
    "Start a cluster": {
        "up": Entry("wherry.cli.up", "Run and supervise all processes of this machine."),
        "install": Entry("wherry.cli.install", "Install or upgrade Wherry here, as a service."),
        "local": Entry("wherry.cli.local", "Run clusters in containers of Docker or Podman."),
        "join": Entry("wherry.cli.join", "Make this machine a node or master of a cluster."),
        "token": Entry("wherry.cli.token_command", "Make tokens for 'wherry join'."),
        "init": Entry("wherry.cli.init", "Make a cluster's CA, certificates and kubeconfig."),
        "kubeconfig": Entry(
            "wherry.cli.kubeconfig_command", "Add a cluster to kubectl's kubeconfig."
        ),
    },
    "Look at it": {
        "why": Entry("wherry.cli.why", "Explain an object's state, and suggest a fix."),
        "dashboard": Entry("wherry.cli.dashboard", "Show the cluster in a browser, also its past."),
        "history": Entry("wherry.cli.history", "Show who changed an object, when, and what."),
        "logs": Entry("wherry.cli.logs", "Search the logs of many pods, also deleted ones."),
        "status": Entry("wherry.cli.status", "Show what runs here, what is wrong, and the fix."),
    },
    "Deploy": {
        "stack": Entry("wherry.cli.stack", "Run Compose files."),
        "image": Entry("wherry.cli.image", "Load images onto nodes without a registry."),
        "volume": Entry("wherry.cli.volume.command", "Copy, move, back up and restore PVCs."),
        "cluster": Entry("wherry.cli.cluster", "Link clusters, to share exported Services."),
    },
    "Test operators": {
        "test": Entry("wherry.testing.command.test", "Run any program with a new cluster."),
        "sweep": Entry("wherry.testing.command.sweep", "Run a test with a fault at each write."),
        "envtest": Entry(
            "wherry.testing.command.envtest", "Stand in for etcd and kube-apiserver in Go tests."
        ),
    },
    "Maintain": {
        "undo": Entry(
            "wherry.cli.maintain.undo", "Restore what was deleted or changed by mistake."
        ),
        "backup": Entry(
            "wherry.cli.backup", "Save the store and all keys of a master to one file."
        ),
        "restore": Entry("wherry.cli.restore", "Make this machine a master again, from a backup."),
        "recovery": Entry(
            "wherry.cli.recovery", "Set the backup location; write the recovery file."
        ),
        "user": Entry("wherry.cli.user", "Add users, each with a kubeconfig; remove them."),
        "alerts": Entry("wherry.cli.alerts", "Send a test message to the destinations of alerts."),
        "rotate": Entry(
            "wherry.cli.maintain.rotate", "Replace the join token, ServiceAccount key or CA."
        ),
        "secrets-encrypt": Entry("wherry.cli.maintain.secrets_encrypt", "Encrypt stored Secrets."),
        "datastore": Entry("wherry.cli.maintain.datastore", "Move the cluster to an etcd."),
        "uninstall": Entry(
            "wherry.cli.uninstall", "Stop this machine's pods; remove the installation."
        ),
    },
    "Processes, which 'wherry up' starts": {
        "store": Entry(
            "wherry.cli.maintain.store", "Replicated key-value store (as etcd), and its tools."
        ),
        "apiserver": Entry("wherry.apiserver.command", "Kubernetes API server, REST and gRPC."),
        "scheduler": Entry("wherry.scheduler.command", "Binds pods to nodes."),
        "controller-manager": Entry("wherry.controllers.command", "Runs the controllers."),
        "agent": Entry("wherry.agent.command", "Node agent (as the kubelet)."),
        "overlay": Entry("wherry.overlay.command", "Pod network between nodes (as flannel)."),
        "proxy": Entry("wherry.proxy.command", "Services as packet filter rules (as kube-proxy)."),
        "dns": Entry("wherry.dns.command", "Cluster DNS on every node (as CoreDNS)."),
        "ingress": Entry(
            "wherry.addons.ingress.command", "Ingress controller, for a pod of your own."
        ),
    },
    "About Wherry": {
        "docs": Entry("wherry.cli.about.docs", "Print a page of the manual."),
        "version": Entry("wherry.cli.about.version", "Print Wherry's version and git revision."),
    },
}
SUBCOMMANDS: Final = {name: entry for group in HEADINGS.values() for name, entry in group.items()}
INSTEAD: Final = {
    "start": "Run 'wherry up', or 'systemctl start wherry' after 'wherry install'.",
    "stop": "Press Ctrl-C in 'wherry up', or run 'systemctl stop wherry' after 'wherry install'.",
    "completion": "'wherry docs completion' has the line for your shell.",
}
"""What to do instead of a command that minikube or kubectl has and `wherry` lacks."""
