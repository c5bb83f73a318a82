"""`scripts/lab up`: from a bare machine to a cluster whose nodes are Ready.

Each step leaves a state that `down` can remove. A failed `up` leaves everything as it is, to
be looked at; only `down` deletes objects and volumes. `restart` builds network, mounts and
processes anew around the directory of a lab that exists.
"""

import os
import shutil
import ssl
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from lablib import (
    components,
    containerd,
    kernel,
    kubectl,
    kubelet,
    mounts,
    network,
    ownership,
    ranges,
    saved,
    state,
    teardown,
)
from lablib.errors import LabError
from lablib.images import build
from lablib.layout import APISERVER_PORT, DATA, DEFAULT_RANGES, Layout
from lablib.load_balancer import write_pool
from lablib.names import NODE_PROCESSES, Host, Role, Runtime, hosts
from lablib.processes import Processes, State
from lablib.saved import NodeOptions, SavedLab
from lablib.shell import run
from lablib.steps import Steps
from lablib.waiting import until
from wherry.client.clock import SystemClock
from wherry.machine.certificates.front_proxy import ensure_front_proxy
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.masters.address_files import write_address_files
from wherry.machine.pki_layout import addon_identity
from wherry.machine.ranges import ClusterRanges
from wherry.pki.certificates import issue
from wherry.pki.node_subjects import helper_subjects
from wherry.pki.subject import KeyPair

READY_S: Final = 180.0
NODES_READY_S: Final = 180.0
CONTAINERD_S: Final = 90.0


def up(
    lab: str,
    masters: int,
    nodes: int,
    runtime: Runtime,
    steps: Steps,
    *,
    options: NodeOptions | None = None,
    cidrs: ClusterRanges = DEFAULT_RANGES,
    kubelets: tuple[str, ...] = (),
    masters_run_pods: bool = False,
) -> Layout:
    """Build the lab, start everything, wait until every node is Ready.

    Raises:
        LabError: a step failed, or a lab of that name exists.
    """
    hosts(masters, nodes, runtime, kubelets)  # refuse a bad size before anything is touched
    if kubelets:
        kubelet.program("kubelet")
    ownership.check_new_name(lab)
    with state.exclusive(f"lab-{lab}"):
        _clear(lab, steps)
        with steps.step("kernel: namespaces, veth, bridge, vxlan, overlayfs, iptables"):
            kernel.check()
        with steps.step(f"hosts: {masters} masters, {nodes} nodes"), state.exclusive("ranges"):
            layout = Layout(
                lab,
                ranges.choose(lab, network.routed_networks()),
                masters,
                nodes,
                runtime,
                cidrs,
                kubelets=kubelets,
                masters_run_pods=masters_run_pods,
            )
            _create_hosts(layout)
        steps.note(f"  underlay {layout.network}, this machine is {layout.root_address} there")
        options = options or NodeOptions()
        with _recording_outcome(layout):
            _write_options(layout, options)
            _mount_nodes(layout, options)
            _fill_directory(layout, steps)
            _start_masters(layout, steps)
            saved.write(layout, options)
            _start_nodes(layout, steps)
    return layout


def restart(lab: SavedLab, steps: Steps) -> Layout:
    """Start a lab again with its objects and volumes, as if all its hosts had been rebooted.

    The processes of its add-ons are left to `addons.enable`.

    Raises:
        LabError: a step failed, or the lab is up already. Its directory stays in any case.
    """
    layout = lab.record.layout
    with state.exclusive(f"lab-{layout.lab}"):
        _check_not_up(layout.lab)
        with steps.step(f"stop what is left of lab {layout.lab!r}; its objects and volumes stay"):
            teardown.stop(layout.lab)
        with steps.step("kernel: namespaces, veth, bridge, vxlan, overlayfs, iptables"):
            kernel.check()
        with steps.step(f"hosts: {_names(layout.hosts)}"), state.exclusive("ranges"):
            _check_range_is_free(layout)
            _create_hosts(layout)
        with _recording_outcome(layout):
            _mount_nodes(layout, lab.options)
            _check_store_exists(layout)
            _start_masters(layout, steps)
            _start_nodes(layout, steps)
            with steps.step("every process is ready"):  # the Nodes were still listed as Ready
                _wait_for_node_processes(layout)
    return layout


@contextmanager
def _recording_outcome(layout: Layout) -> Iterator[None]:
    try:
        yield
    except BaseException:
        state.write(layout, state.Phase.FAILED)
        raise
    state.write(layout, state.Phase.UP)


def _clear(lab: str, steps: Steps) -> None:
    """Remove the remains of an `up` that failed before it had a store."""
    _check_not_up(lab)
    ownership.check_removable(lab)
    if saved.holds_data(lab):
        raise LabError(
            f"an earlier lab {lab!r} has left objects or volumes in {DATA / lab}",
            f"choose another --name, or {saved.how_to_delete(lab)}",
        )
    if teardown.leftovers(lab):
        with steps.step(f"clear away what is left of an earlier lab {lab!r}"):
            teardown.destroy(lab)


def _check_not_up(lab: str) -> None:
    record = state.read(lab)
    if record is not None and record.phase is state.Phase.UP and _is_whole(record):
        raise LabError(
            f"lab {lab!r} is up already",
            f"use it (scripts/lab status --name {lab}), or first: scripts/lab down --name {lab}",
        )


def _is_whole(record: state.Record) -> bool:
    """Whether the lab runs, and has lost only processes that `lab kill` or `stop` ended."""
    if record.boot != state.boot_id():
        return False
    layout = record.layout
    processes = Processes(layout)
    states = {
        processes.state(host, process)[1]
        for host in layout.hosts
        for process in host.processes(layout.runtime)
    }
    return states - {State.KILLED} == {State.RUNNING}


def _check_range_is_free(layout: Layout) -> None:
    """The lab's certificates and its stores' members name its addresses, so it cannot move."""
    if not ranges.is_free(layout.network, network.routed_networks()):
        raise LabError(
            f"lab {layout.lab!r} needs its range {layout.network}, which is in use",
            f"free it (see `ip route`), or {saved.how_to_delete(layout.lab)}",
        )


def _check_store_exists(layout: Layout) -> None:
    """An empty store would tell the nodes that no pod and no volume is wanted any more."""
    if not any((layout.data_of(host) / "store").exists() for host in layout.of(Role.MASTER)):
        raise LabError(
            f"no master of lab {layout.lab!r} has its store any more",
            saved.how_to_delete(layout.lab),
        )


def _create_hosts(layout: Layout) -> None:
    state.write(layout, state.Phase.STARTING)
    try:
        network.create(layout)
    except BaseException:
        teardown.stop(layout.lab)
        raise


def _write_options(layout: Layout, options: NodeOptions) -> None:
    layout.data.mkdir(parents=True, exist_ok=True, mode=0o700)
    components.agent_args(layout).write_text("\n".join(options.agent_args))
    components.controller_manager_args(layout).write_text(
        "\n".join(options.controller_manager_args)
    )
    components.proxy_config(layout).write_text(f"proxy-mode: {options.proxy_mode}\n")
    components.resolv_conf(layout).write_text(options.resolv_conf)


def _mount_nodes(layout: Layout, options: NodeOptions) -> None:
    if layout.runtime is Runtime.CRI:
        for host in layout.of(Role.NODE):
            mounts.create(layout, host, options.disk_bytes)
            if host.kubelet:
                kubelet.prepare(layout, host, components.resolv_conf(layout))


def _fill_directory(layout: Layout, steps: Steps) -> None:
    with steps.step("keys and certificates (wherry init)"):
        _init(layout)
    write_pool(layout)
    if layout.runtime is Runtime.CRI:
        with steps.step("images from Debian packages: nginx, python, busybox, pause"):
            fill_registry(layout, steps.note)


def _start_masters(layout: Layout, steps: Steps) -> None:
    """Start the masters' processes, and before them the registry and containerd."""
    processes = Processes(layout)
    if layout.runtime is Runtime.CRI:
        with steps.step(f"image registry on {layout.registry}, containerd on every node"):
            _start_runtime(layout, processes)
    for process in ("store", "apiserver", "scheduler", "controller-manager"):
        with steps.step(f"{process} on {_names(layout.of(Role.MASTER))}"):
            launch(layout, processes, layout.of(Role.MASTER), process)
            if process == "apiserver":
                wait_for_apiservers(layout, processes)


def _start_nodes(layout: Layout, steps: Steps) -> None:
    processes = Processes(layout)
    for process in ("overlay", "agent", "kubelet", "proxy", "kube-proxy", "dns"):
        at = [h for h in layout.of(Role.NODE) if process in h.processes(layout.runtime)]
        if at:
            with steps.step(f"{process} on {_names(at)}"):
                launch(layout, processes, at, process)
    if layout.of(Role.NODE):
        with steps.step("every node is Ready"):
            wait_for_nodes(layout, processes)


def _wait_for_node_processes(layout: Layout) -> None:
    processes = Processes(layout)
    for host in layout.of(Role.NODE):
        for process in components.planned(layout, host).keys() & set(NODE_PROCESSES):
            until(
                partial(ready, layout, host, process),
                f"{process} on {host.name} being ready",
                timeout_s=READY_S,
                alive=partial(processes.check, host, process),
                details=partial(processes.tail, host, process),
            )


def launch(
    layout: Layout,
    processes: Processes,
    at: Sequence[Host],
    process: str,
    flags: Sequence[str] = (),
    wrapper: Sequence[str] = (),
) -> None:
    """Start one process on several hosts, with `wrapper` before its command and `flags` after it.

    Raises:
        LabError: it runs already, a port it needs is taken, or it ended at once.
    """
    for host in at:
        if process in components.planned(layout, host):
            machine = components.machine(layout, host)
            # As `wherry up` does before it starts a process; a lab of an older version may lack it.
            write_address_files(machine)
        processes.check_dead(host, process)
        check_ports(layout, host, process)
        command = [*wrapper, *components.command(layout, host, process), *flags]
        if process in ("containerd", "agent"):
            command = mounts.inside(layout, host, command)
        elif process in kubelet.PORTS:
            command = kubelet.confined(layout, host, command)
        else:
            command = mounts.named(host, command)
        is_addon = process in map(addon_identity, layout.addons)
        processes.start(host, process, command, {"PATH": _addon_path()} if is_addon else None)


def _addon_path() -> str:
    """Where an add-on finds its program: as the lab's user would, or from `scripts/programs`."""
    cache = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return (
        f"{os.environ.get('PATH', os.defpath)}:{cache}/wherry/conda-forge/bin:{cache}/wherry/"
        "restic/bin"
    )


def check_ports(layout: Layout, host: Host, process: str) -> None:
    """Check that the ports of `process` are free.

    Raises:
        LabError: another process uses one; the message names it.
    """
    for port in components.tcp_ports(layout, host, process):
        holder = network.listener(layout, host, port)
        if holder is not None:
            raise LabError(
                f"port {port} on {host.name}, which {process} needs, is taken by {holder}",
                "end that process, then try again",
            )


def _init(layout: Layout) -> None:
    command = [components.PYTHON, "-m", "wherry.cli", "init", "--dir", str(layout.data)]
    for role, flag in ((Role.MASTER, "--master"), (Role.NODE, "--node")):
        for host in layout.of(role):
            command += [flag, f"{host.name}={layout.address(host)}"]
    if layout.runtime is Runtime.HOLLOW:
        command.append("--hollow")
    run([*command, "--service-cidr", layout.cidrs.services])
    ensure_front_proxy(layout.pki, now_s=SystemClock().now())
    for host in layout.hosts:
        layout.run_of(host).mkdir(parents=True, exist_ok=True)
        directory = layout.data_of(host)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "tokens.csv").symlink_to(layout.data / "tokens.csv")
        if host.role is Role.NODE:
            _write_node_pki(layout.pki, directory / "pki", host.name)
        else:
            (directory / "pki").symlink_to(layout.pki)


def _write_node_pki(shared: Path, own: Path, node: str) -> None:
    """Link the lab's keys into `own`, but issue the proxy's and DNS's in the name of `node`."""
    own.mkdir(mode=0o700)
    ca = KeyPair((shared / "ca.crt").read_bytes(), (shared / "ca.key").read_bytes())
    for name, subject in helper_subjects(node).items():
        KeyPairFiles(own).replace(name, issue(ca, subject, now_s=SystemClock().now()))
    for file in shared.iterdir():
        if not (own / file.name).exists():
            (own / file.name).symlink_to(file)


def fill_registry(layout: Layout, warn: Callable[[str], None] = print) -> None:
    """Copy the registry with all images to the lab; `warn` is called if they are outdated.

    Raises:
        LabError: they cannot be made.
    """
    storage = components.registry_storage(layout)
    with state.exclusive("images"):  # another lab may fill the cache or clean it up
        shutil.copytree(build.cached_storage(warn), storage)
    components.registry_config(layout).write_text(
        build.render_registry_config(storage, layout.registry)
    )


def _start_runtime(layout: Layout, processes: Processes) -> None:
    launch(layout, processes, layout.of(Role.REGISTRY), "registry")
    for host in layout.of(Role.NODE):
        containerd.write_files(layout, host)
    launch(layout, processes, layout.of(Role.NODE), "containerd")
    for host in layout.of(Role.NODE):
        socket = layout.containerd_socket(host)
        until(
            socket.is_socket,
            f"the start of containerd on {host.name}",
            timeout_s=CONTAINERD_S,
            alive=partial(processes.check, host, "containerd"),
            details=partial(processes.tail, host, "containerd"),
        )


def wait_for_apiservers(layout: Layout, processes: Processes) -> None:
    """Wait until the API server of every master is ready.

    Raises:
        LabError: one is not, or it or its store died.
    """
    context = ssl.create_default_context(cafile=str(layout.pki / "ca.crt"))
    context.load_cert_chain(layout.pki / "admin.crt", layout.pki / "admin.key")
    masters = layout.of(Role.MASTER)

    def alive() -> None:
        for master in masters:
            processes.check(master, "store")
            processes.check(master, "apiserver")

    for host in masters:
        url = f"https://{layout.address(host)}:{APISERVER_PORT}/readyz"
        until(
            partial(answers, url, context),
            f"the API server on {host.name} being ready",
            timeout_s=READY_S,
            alive=alive,
            details=partial(_tails, processes, host, ("store", "apiserver")),
        )


def answers(url: str, context: ssl.SSLContext | None = None) -> bool:
    """Whether a GET of `url` is answered with 200."""
    try:
        with urllib.request.urlopen(url, timeout=2, context=context) as answer:  # noqa: S310
            return bool(answer.status == 200)
    except (urllib.error.URLError, OSError):
        return False


def ready(layout: Layout, host: Host, process: str) -> bool:
    """Whether a process of Wherry's own says that it is ready (on its host's loopback)."""
    from pyroute2 import netns as namespaces  # a third of every command's start-up time

    port = components.planned(layout, host)[process].health_port
    namespaces.pushns(layout.netns(host))
    try:
        return answers(f"http://127.0.0.1:{port}/readyz")
    finally:
        namespaces.popns()


def wait_for_nodes(layout: Layout, processes: Processes) -> None:
    """Wait until every node is Ready.

    Raises:
        LabError: one is not; the reason is in its conditions.
    """
    nodes = layout.of(Role.NODE)
    names = {host.name for host in nodes}

    def alive() -> None:
        for host in nodes:
            for process in host.processes(layout.runtime):
                processes.check(host, process)

    until(
        lambda: names <= kubectl.ready_nodes(layout),
        "every node being Ready",
        timeout_s=NODES_READY_S,
        interval_s=0.3,
        advice=f"see the logs in {layout.data / 'log'}",
        alive=alive,
        details=partial(_tails, processes, nodes[0], ("overlay", "agent", "kubelet")),
    )


def _tails(processes: Processes, host: Host, names: Sequence[str]) -> str:
    return "\n".join(processes.tail(host, name) for name in names)


def _names(at: Sequence[Host]) -> str:
    return ", ".join(host.name for host in at)
