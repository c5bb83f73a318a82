"""What must hold on real machines, each as a function that fails with a `LabError`.

`scripts/vm check` runs all of it; tests/vm runs what fits into a few minutes. One pod a node is
enough to see the node work: it serves its node's name, and asks the others.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from lablib.errors import LabError
from lablib.kubectl import has_condition
from lablib.waiting import until
from vmlib import cluster
from vmlib.cluster import OUTSIDE_ADDRESS, OUTSIDE_NAME, Kubectl
from vmlib.layout import Layout
from vmlib.machine import Machine

NAMESPACE: Final = "checks"
FIREWALL: Final = Path(__file__).parents[1] / "provision" / "firewall.nft"
PODS_S: Final = 1200
ANSWERS_S: Final = 600
_FETCH: Final = 'for url in "$@"; do wget -q -T 30 -O - "$url" || exit; done'


@dataclass(frozen=True, slots=True)
class Cluster:
    """A running cluster and its machines that take pods."""

    layout: Layout
    machines: Sequence[Machine]

    @property
    def kubectl(self) -> Kubectl:
        """Stock kubectl."""
        return Kubectl.on(self.layout)

    @property
    def names(self) -> list[str]:
        """The nodes' names."""
        return [machine.guest.name for machine in self.machines]


@dataclass(frozen=True, slots=True)
class Instance:
    """One run of a pod's only container; a restart changes `container`, never `uid`."""

    uid: str
    container: str
    address: str
    ready: bool


def pod(name: str, node: str, dns_policy: str) -> dict[str, Any]:
    """A pod that serves the name of its node on port 80."""
    say = "echo $NODE > /usr/share/nginx/html/index.html; exec nginx -g 'daemon off;'"
    hook = {"exec": {"command": ["sh", "-c", "echo stopped in order > /data/hook"]}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": "web"}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "dnsPolicy": dns_policy,
            "terminationGracePeriodSeconds": 30,
            "containers": [
                {
                    "name": "web",
                    "image": "nginx",
                    "command": ["sh", "-c", say],
                    "env": [{"name": "NODE", "value": node}],
                    "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 5},
                    "lifecycle": {"preStop": hook},
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                }
            ],
            "volumes": [{"name": "data", "emptyDir": {}}],
        },
    }


def manifest(nodes: Sequence[str]) -> str:
    """One pod on each node, and a Service before them."""
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "web", "namespace": NAMESPACE},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    }
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
    pods = [pod(f"web-{node}", node, "ClusterFirst") for node in nodes]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": [namespace, service, *pods]})


def pods_run_on_every_node(on: Cluster) -> None:
    """Start one pod on each node; they answer by address, by Service and by name, and have logs."""
    on.kubectl("apply", "-f", "-", stdin=manifest(on.names))
    wait_for_pods(on, {})
    everybody_answers(on)
    for name in on.names:
        logs = on.kubectl("logs", "-n", NAMESPACE, f"web-{name}")
        _check('"GET / HTTP' in logs, f"the logs of web-{name} show no request", logs)


def everybody_answers(on: Cluster) -> None:
    """From inside each pod, ask every pod by its address, and the Service by its name."""
    until(lambda: _answers(on), "an answer from every pod", timeout_s=ANSWERS_S, interval_s=5)


def _answers(on: Cluster) -> bool:
    found = instances(on)
    urls = [f"http://{found[f'web-{name}'].address}/" for name in on.names]
    for name in on.names:
        answers = inside(on, f"web-{name}", "sh", "-c", _FETCH, "sh", *urls, "http://web/")
        got = answers.split()
        _check(got[:-1] == on.names, f"pods {on.names} answered {name}: {got[:-1]}")
        _check(got[-1] in on.names, f"the Service answered {name}: {got[-1]}")
    return True


def cgroup_driver(machine: Machine, *, systemd: bool) -> None:
    """Containers are where the host's cgroup driver puts them."""
    found = machine.run("sh", "-c", "cat /proc/$(pgrep -o nginx)/cgroup").strip()
    wanted = "0::/kubepods.slice/" if systemd else "0::/kubepods/"
    _check(found.startswith(wanted), f"the container on {machine.guest.name} is in {found}")


def a_stopped_agent_costs_no_pod(on: Cluster, machine: Machine) -> None:
    """`systemctl stop wherry` ends in order and leaves pods alone; `start` adopts them."""
    before = instances(on)
    name = f"web-{machine.guest.name}"
    machine.run("systemctl", "stop", "wherry")
    _stopped_in_order(machine, "wherry")
    answer = machine.run("curl", "-sS", "--max-time", "60", f"http://{before[name].address}/")
    _check(answer.strip() == machine.guest.name, f"without an agent {name} answered {answer!r}")
    machine.run("systemctl", "start", "wherry")
    _wait_for_processes(machine)
    cluster.wait_for_nodes(on.layout, [machine.guest.name])
    everybody_answers(on)
    after = instances(on)
    _check(after[name] == before[name], f"{name} was {before[name]} and is {after[name]}")


def a_restarted_containerd_costs_no_pod(on: Cluster, machine: Machine) -> None:
    """A restart of containerd leaves containers alone, and the agent finds it again."""
    name = f"web-{machine.guest.name}"
    before = instances(on)[name]
    machine.run("systemctl", "restart", "wherry-containerd")
    everybody_answers(on)
    after = instances(on)[name]
    _check(after == before, f"{name} was {before} and is {after}")


def pods_resolve_outside_names(on: Cluster, machine: Machine) -> None:
    """With systemd-resolved on the host, pods of both DNS policies resolve names of the network."""
    machine.run("systemctl", "enable", "--now", "systemd-resolved")
    machine.run("ln", "-sf", "/run/systemd/resolve/stub-resolv.conf", "/etc/resolv.conf")
    name = f"default-{machine.guest.name}"
    default = pod(name, machine.guest.name, "Default")
    default["metadata"]["labels"] = {}
    on.kubectl("apply", "-f", "-", stdin=json.dumps(default))
    outside_names_resolve(on, machine)


def outside_names_resolve(on: Cluster, machine: Machine) -> None:
    """A pod of each DNS policy knows a name that only the network's own server knows."""
    for name in (f"default-{machine.guest.name}", f"web-{machine.guest.name}"):
        until(
            partial(_resolves, on, name),
            f"{OUTSIDE_NAME} resolving in {name}",
            timeout_s=ANSWERS_S,
            interval_s=5,
        )


def _resolves(on: Cluster, name: str) -> bool:
    return OUTSIDE_ADDRESS in inside(on, name, "nslookup", "-type=a", f"{OUTSIDE_NAME}.")


def everything_works_behind_a_firewall(on: Cluster, machine: Machine) -> None:
    """With provision/firewall.nft, which drops all other input, nothing is missing.

    That Debian's service removes everybody's rules when it is restarted costs only a moment.
    """
    machine.run("sh", "-c", "cat > /etc/nftables.conf", stdin=FIREWALL.read_text())
    machine.run("systemctl", "enable", "--now", "nftables")
    machine.run("systemctl", "restart", "nftables")
    closed = machine.run("nft", "list", "chain", "inet", "firewall", "input")
    _check("policy drop" in closed, "the firewall is not there", closed)
    everybody_answers(on)


def pods_survive_a_reboot(on: Cluster, machine: Machine) -> None:
    """After `systemctl reboot` the node is Ready by itself, with the same pods, restarted.

    Their preStop hooks have run.
    """
    before = instances(on)
    name = f"web-{machine.guest.name}"
    inside(on, name, "sh", "-c", "echo kept > /data/file; : > /data/hook")
    machine.reboot()
    _back(on, machine, before)
    kept = inside(on, name, "cat", "/data/file", "/data/hook")
    if kept != "kept\nstopped in order\n":
        raise LabError(f"the emptyDir of {name} holds {kept!r}", details=last_shutdown(machine))


def last_shutdown(machine: Machine) -> str:
    """What logind said before the last reboot, and the agent's latest warnings."""
    logind = "journalctl --boot=-1 --unit=systemd-logind --lines=10 --output=short-iso"
    warnings = f"grep -h '^[WE] ' {cluster.STATE}/logs/*agent*.log | tail -n 20"
    return machine.attempt("sh", "-c", f"{logind}; {warnings}").stdout


def pods_survive_a_power_loss(on: Cluster, machine: Machine) -> None:
    """The same when the power goes: nobody is told, and nothing is written."""
    before = instances(on)
    machine.pull_the_plug()
    machine.switch_on()
    machine.wait_until_up()
    _back(on, machine, before)


def _back(on: Cluster, machine: Machine, before: Mapping[str, Instance]) -> None:
    node = machine.guest.name
    there = {name: was for name, was in before.items() if name.endswith(f"-{node}")}
    wait_for_pods(on, there)
    cluster.wait_for_nodes(on.layout, [node])
    boot = on.kubectl("get", "node", node, "-o", "jsonpath={.status.nodeInfo.bootID}")
    _check(boot == machine.boot_id(), f"{node} is shown with boot {boot}")
    everybody_answers(on)


def no_log_has_a_traceback(machine: Machine) -> None:
    """Restarts and reboots are ordinary events to every process."""
    found = machine.attempt("grep", "-r", "-B1", "-A30", "^Traceback", f"{cluster.STATE}/logs")
    _check(found.returncode == 1, f"the logs of {machine.guest.name} are not clean", found.stdout)


def instances(on: Cluster) -> dict[str, Instance]:
    """All pods of the checks by name."""
    found = {}
    for item in on.kubectl.items("pods", "-n", NAMESPACE):
        (status,) = item["status"].get("containerStatuses") or [{}]
        found[item["metadata"]["name"]] = Instance(
            item["metadata"]["uid"],
            status.get("containerID", ""),
            item["status"].get("podIP", ""),
            has_condition(item, "Ready"),
        )
    return found


def wait_for_pods(on: Cluster, before: Mapping[str, Instance]) -> None:
    """Wait until all pods are ready, and those of `before` in a new container."""

    def all_ready() -> bool:
        found = instances(on)
        for name, was in before.items():
            _check(name in found, f"pod {name} is gone")
            _check(found[name].uid == was.uid, f"pod {name} was replaced")
            _check(found[name].container != was.container, f"{name} has not been restarted")
        waiting = [name for name, instance in found.items() if not instance.ready]
        _check(not waiting, f"not ready: {' '.join(waiting)}")
        return True

    until(
        all_ready,
        "every pod being ready",
        timeout_s=PODS_S,
        interval_s=5,
        details=lambda: on.kubectl.attempt("describe", "pods", "-n", NAMESPACE).stdout[-4000:],
    )


def _stopped_in_order(machine: Machine, service: str) -> None:
    shown = machine.run("systemctl", "show", "-p", "ActiveState,Result", service)
    _check("ActiveState=inactive" in shown and "Result=success" in shown, f"{service}: {shown}")


def _wait_for_processes(machine: Machine) -> None:
    """Wait until each of the node's processes says that it is ready."""
    ready = (
        "for port in 10248 10254 10256 10258; do curl -sf http://127.0.0.1:$port/readyz || exit; "
        "done"
    )
    until(
        lambda: machine.attempt("sh", "-c", ready).returncode == 0,
        f"the processes of {machine.guest.name} being ready",
        timeout_s=cluster.READY_S,
        interval_s=5,
    )


def inside(on: Cluster, name: str, *command: str) -> str:
    """Run a command in a pod, and return what it printed."""
    return on.kubectl("exec", "-n", NAMESPACE, name, "--", *command, timeout_s=300)


def _check(holds: bool, otherwise: str, details: str = "") -> None:  # noqa: FBT001  # reads like an assertion
    if not holds:
        raise LabError(otherwise, details=details[-4000:])
