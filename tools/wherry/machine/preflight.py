"""Preflight checks of `wherry up`, which turn a wrong setup into one clear error message."""

import errno
import logging
import os
import socket
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine import machine_file
from wherry.machine.default_directory import service_of
from wherry.machine.masters import cluster_file
from wherry.machine.masters.address_files import read_masters, read_or_empty
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import MachineConfig, required_listen_ports
from wherry.machine.ranges import CLUSTER_CIDR, ClusterRanges
from wherry.machine.remedy_messages import SetFlags
from wherry.machine.up.address_detection import has_address
from wherry.machine.up.lost_store import refuse_lost_store

log = logging.getLogger(__name__)
_OTHER_PORTS: Final = "choose other ports with --ports-from"
_CONNECT_S: Final = 2.0


def run_preflight(machine: MachineConfig) -> None:
    """Check a machine's files, IP ranges, ports and runtime before `wherry up` starts.

    Settings that cannot work are refused, and those that do not work yet get a warning.

    Raises:
        ConfigError: says what is wrong and the way out.
    """
    if "master" not in machine.roles and not (machine.pki_directory / "ca.crt").exists():
        raise ConfigError(
            f"{machine.pki_directory / 'ca.crt'} is missing: this machine is no node of a cluster "
            "yet; run 'wherry join TOKEN --server https://MASTER:6443' first"
        )
    if "master" in machine.roles and not machine.ephemeral:
        check_master_files(machine)
    check_ranges(machine)
    check_ports(machine)
    if "node" in machine.roles and machine.runtime == "cri":
        if os.geteuid() != 0:
            raise ConfigError(
                "--runtime cri makes network interfaces and iptables rules: run it as root, or "
                "choose --runtime hollow, which runs no containers"
            )
        if why := why_no_runtime(machine.runtime_endpoint):
            # No refusal: after a boot it may come later, and a master does not need it.
            log.warning("%s", why)
        if why := why_no_memory_cgroup():
            # `wherry install` refuses; a machine that ran without it must still start.
            log.warning("%s", why)


def check_master_files(machine: MachineConfig) -> None:
    """Refuse to start a master that has lost files which it cannot create again.

    These are `ca.crt`, `sa.key`, its list of masters, and the cluster's only store. Creating them
    anew would begin another cluster.

    Raises:
        ConfigError: names the file and where to get it.
    """
    directory = machine.directory
    masters = read_masters(directory).masters
    has_store = any((directory / "store").glob("*.wal"))
    lost = [
        path for name in ("ca.crt", "sa.key") if not (path := machine.pki_directory / name).exists()
    ]
    if len(masters) > 1 and lost:
        raise ConfigError(f"{lost[0]} is missing: copy it from another master")
    joined = read_or_empty(directory / machine_file.FILE_NAME).startswith(machine_file.SIGNATURE)
    if joined and not masters and not has_store:
        raise ConfigError(
            f"{directory / cluster_file.FILE_NAME} and the store are missing or empty: copy that "
            "file from another master; a machine that joined as a node is started with --role node"
        )
    refuse_lost_store(machine)
    if len(masters) == 1 and not has_store and not machine.datastore:
        log.warning(
            "%s holds no store, so the cluster starts empty; if it had objects, stop it and "
            "restore them (see 'wherry docs restore')",
            directory,
        )


def why_no_address(machine: MachineConfig) -> str | None:
    """Return a problem message if no interface has the machine's address any more, else None."""
    if has_address(machine.host.address):
        return None
    return f"{machine.host.address} is gone; {_missing_address_advice(machine)}"


def _missing_address_advice(machine: MachineConfig) -> str:
    if machine.detects_address:
        return (
            "this machine does not have that address, and no route shows another: check its network"
        )
    new = SetFlags(service_of(machine.directory), {"address": "NEW-IP"})
    change = (
        "run 'wherry join' again with the new --address, and restart"
        if machine.is_worker
        else f"{new} (see 'wherry docs machines')"
    )
    return f"this machine does not have that address: assign it again, or {change}"


def last_ranges(data_dir: Path) -> ClusterRanges | None:
    """Return the pod and Service ranges of a master's last start; None before its first."""
    flags = read_masters(data_dir).flags
    if "service-cidr" not in flags:  # every start records it, and the pod range unless default
        return None
    return ClusterRanges(str(flags.get("cluster-cidr", CLUSTER_CIDR)), str(flags["service-cidr"]))


def check_ranges(machine: MachineConfig) -> None:
    """Refuse to start a master with other IP families than at its last start.

    Raises:
        ConfigError: names the flags of that start.
    """
    was = last_ranges(machine.directory)
    if was is None or machine.ephemeral:
        return
    if was.dual_stack != ClusterRanges(machine.cluster_cidr).dual_stack:
        flags = {"cluster-cidr": was.pods, "service-cidr": was.services}
        back = SetFlags(service_of(machine.directory), flags)
        raise ConfigError(f"dual stack cannot be switched on or off in an existing cluster: {back}")
    if was.pods != machine.cluster_cidr:
        log.warning("--cluster-cidr was %s; pod IPs still follow NetworkConfig config", was.pods)


def ipv6_address(given: str, host: ClusterHost, ranges: ClusterRanges) -> str:
    """Return a node's IPv6 address, "" without dual stack.

    Raises:
        ConfigError: it needs one and has none, or `given` cannot be used.
    """
    if not ranges.dual_stack:
        if given:
            raise ConfigError(
                "--ipv6-address needs IPv6 ranges in --cluster-cidr and --service-cidr"
            )
        return ""
    # Here: other clusters need not load pyroute2.
    from wherry.host.addresses import ipv6_of_same_interface

    found = given or ipv6_of_same_interface(host.address)
    if not found:
        raise ConfigError(
            f"dual stack needs an IPv6 address on the interface of {host.address}: add one, or "
            "name another interface's with --ipv6-address"
        )
    try:
        return str(IPv6Address(found))
    except ValueError as error:
        raise ConfigError(f"--ipv6-address: {error}") from error


def check_ports(machine: MachineConfig) -> None:
    """Refuse to start if another program listens on a port of this machine's processes.

    Raises:
        ConfigError: names the port, the process that would need it, and the way out.
    """
    ways_out = {
        errno.EADDRINUSE: f"is another cluster running here? {_OTHER_PORTS}",
        errno.EADDRNOTAVAIL: _missing_address_advice(machine),
    }
    for name, address, port in required_listen_ports(machine):
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family) as attempt:
            attempt.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                attempt.bind((address, port))
            except OSError as error:
                raise ConfigError(
                    f"cannot listen on {address}:{port} ({name}): {error.strerror}; "
                    f"{ways_out.get(error.errno or 0, _OTHER_PORTS)}"
                ) from error


def parse_endpoint(text: str) -> str:
    """Normalise `--runtime-endpoint` to `unix:///PATH`; a bare absolute path is accepted too.

    Raises:
        ConfigError: it is no Unix socket.
    """
    path = text.removeprefix("unix:").removeprefix("//")
    if not path.startswith("/"):
        raise ConfigError(
            f"--runtime-endpoint {text!r}: expected a socket as unix:///run/containerd/containerd.sock"
        )
    return f"unix://{path}"


def why_no_runtime(endpoint: str) -> str:
    """Return why a container runtime does not answer, "" if it does."""
    with socket.socket(socket.AF_UNIX) as attempt:
        attempt.settimeout(_CONNECT_S)
        try:
            attempt.connect(endpoint.removeprefix("unix://"))
        except OSError as error:
            return (
                f"no container runtime answers at {endpoint} ({error.strerror or error}): pods "
                "wait until one does; is containerd installed and running? or give its "
                "--runtime-endpoint"
            )
    return ""


def why_no_memory_cgroup(cgroups: Path = Path("/sys/fs/cgroup")) -> str:
    """Return a warning if the kernel's memory cgroup controller is missing, and otherwise ""."""
    listed = cgroups / "cgroup.controllers"
    if "memory" in listed.read_text().split() if listed.exists() else (cgroups / "memory").is_dir():
        return ""
    return (
        "the kernel has no memory cgroup, so pods cannot have memory limits: add 'cgroup_memory=1 "
        "cgroup_enable=memory' to its command line (Raspberry Pi: to the one line of "
        "/boot/firmware/cmdline.txt), and reboot"
    )
