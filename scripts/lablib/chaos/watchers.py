"""Pods full of watchers in Go and in Python, and the ConfigMap that they watch."""

import json
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from lablib.kubectl import Kubectl, debian_build
from lablib.layout import Layout
from lablib.names import Role
from lablib.programs import installed
from lablib.shell import in_netns, run
from lablib.waiting import until

PROGRAM: Final = Path(__file__).with_name("watcher_program.py")
LANGUAGES: Final = ("go", "python")
COUNT: Final = 8
"""Watchers of each language. The Service spreads them over the masters at random."""
START_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class Sighting:
    """A line of `watcher_program.py`: a value that a watcher saw, or why its watch ended."""

    watcher: str
    at: float
    value: str = ""
    ended: str = ""


class Watchers:
    """The watchers of one experiment; each method takes a `Kubectl` of a master that lives."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._starts = 0
        self._value = 0

    def prepare(self, kubectl: Kubectl) -> None:
        """Create the ConfigMap, and let the namespace's pods read it."""
        kubectl("create", "configmap", "beacon", "--from-literal=value=0")
        kubectl("create", "role", "beacon", "--verb=get,list,watch", "--resource=configmaps")
        account = f"--serviceaccount={kubectl.namespace}:default"
        kubectl("create", "rolebinding", "beacon", "--role=beacon", account)

    def start(self, kubectl: Kubectl) -> None:
        """Replace the pods by new ones, and wait until every watcher has seen the present value."""
        kubectl("delete", "pods", "-l", "app=watchers", "--wait=false")
        self._starts += 1
        nodes = self._layout.of(Role.NODE)
        pods = [
            _pod(self._name(language), language, nodes[number % len(nodes)].name)
            for number, language in enumerate(LANGUAGES, self._starts)
        ]
        listed = {"apiVersion": "v1", "kind": "List", "items": pods}
        kubectl("create", "-f", "-", stdin=json.dumps(listed))
        until(
            lambda: self.all_have_seen(kubectl),
            "the watchers' start",
            timeout_s=START_S,
            interval_s=1,
        )

    def change(self, kubectl: Kubectl) -> None:
        """Give the ConfigMap a new value."""
        self._value += 1
        patch = json.dumps({"data": {"value": str(self._value)}})
        until(
            lambda: kubectl("patch", "configmap/beacon", "--request-timeout=3s", "-p", patch),
            "a write to the ConfigMap",
            timeout_s=START_S,
        )

    def sightings(self, kubectl: Kubectl) -> list[Sighting]:
        """Return all that the present watchers have printed."""
        logs = (kubectl("logs", self._name(language)) for language in LANGUAGES)
        lines = (line for log in logs for line in log.splitlines() if line.startswith("{"))
        return [Sighting(**json.loads(line)) for line in lines]

    def seen_at(self, kubectl: Kubectl) -> dict[str, float]:
        """Return when each watcher first saw the present value, in Unix time."""
        present = (each for each in self.sightings(kubectl) if each.value == str(self._value))
        return {each.watcher: each.at for each in reversed(list(present))}

    def all_have_seen(self, kubectl: Kubectl) -> bool:
        """Tell whether every watcher has seen the present value."""
        return len(self.seen_at(kubectl)) == COUNT * len(LANGUAGES)

    def by_master(self, kubectl: Kubectl) -> list[Counter[str]]:
        """Return, for each language, the number of connections to each master."""
        pods = kubectl.items("pods", *map(self._name, LANGUAGES))
        return [connections(self._layout, pod) for pod in pods]

    def _name(self, language: str) -> str:
        return f"{language}-{self._starts}"


def connections(layout: Layout, pod: Any) -> Counter[str]:
    """Return a pod's open connections through the Service `kubernetes`, by master."""
    listing = ["conntrack", "-L", "-p", "tcp", "--state", "ESTABLISHED", "--dport", "443"]
    node = layout.netns(layout.host(pod["spec"]["nodeName"]))
    table = run(in_netns(node, [*listing, "--src", pod["status"]["podIP"]]))
    masters = {str(layout.address(host)): host.name for host in layout.of(Role.MASTER)}
    return Counter(masters[each] for each in re.findall(r"dport=443 .*?src=(\S+)", table))


def _pod(name: str, language: str, node: str) -> dict[str, Any]:
    newest = installed("conda-forge", "kubectl")
    program = newest if newest.exists() else debian_build()
    container = {
        "name": "watchers",
        "image": "python:3.11",
        "command": ["python3", "-c", PROGRAM.read_text(), language, str(COUNT)],
        "resources": {"requests": {"cpu": "100m"}},
        "volumeMounts": [{"name": "kubectl", "mountPath": "/usr/bin/kubectl", "readOnly": True}],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": "watchers"}},
        "spec": {
            "nodeName": node,
            "restartPolicy": "Never",  # restarted watchers would see the change by listing
            "terminationGracePeriodSeconds": 0,
            "containers": [container],
            "volumes": [{"name": "kubectl", "hostPath": {"path": str(program), "type": "File"}}],
        },
    }
