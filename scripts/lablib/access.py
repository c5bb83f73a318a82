"""Which API server the lab's kubeconfig names.

kubectl knows one server. When that one is gone, the next command of `scripts/lab` that changes a
process or a cable, or hands out the kubeconfig, lets it name another master's.
"""

from collections.abc import Sequence
from urllib.parse import urlsplit

from lablib import network, state
from lablib.layout import APISERVER_PORT, Layout
from lablib.names import Host, Role
from lablib.processes import Processes, State
from wherry.machine.kubeconfig import CLUSTER, Kubeconfig


def choose(layout: Layout, server: str, reachable: Sequence[Host]) -> Host | None:
    """The master whose API server the kubeconfig should name now; None if `server` may stay.

    It stays while it is reachable, and when no master is.
    """
    named = urlsplit(server).hostname
    if not reachable or named in [str(layout.address(host)) for host in reachable]:
        return None
    return reachable[0]


def follow(layout: Layout) -> Host | None:
    """Let the kubeconfig name an API server that can be reached; the host, if it is another one."""
    if not layout.kubeconfig.exists():  # `up` ended before
        return None
    with state.exclusive(f"kubeconfig-{layout.lab}"):
        config = Kubeconfig(layout.kubeconfig.read_text())
        cluster = config.get("clusters", CLUSTER) or {}
        host = choose(layout, str(cluster.get("server")), _reachable(layout))
        if host is None:
            return None
        server = f"https://{layout.address(host)}:{APISERVER_PORT}"
        config.set_entry("clusters", CLUSTER, {**cluster, "server": server})
        new = layout.kubeconfig.with_suffix(".new")
        new.touch(mode=0o600)
        new.write_text(config.format())
        new.replace(layout.kubeconfig)
    return host


def _reachable(layout: Layout) -> list[Host]:
    processes = Processes(layout)
    return [
        host
        for host in layout.of(Role.MASTER)
        if processes.state(host, "apiserver")[1] is State.RUNNING
        and not network.is_cut(layout, host)
    ]
