"""Load from inside the cluster: one pod on every node sends requests to the Service."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path
from typing import Any, Final

from lablib.demo import FULL_NAME
from lablib.kubectl import Kubectl

PROGRAM: Final = Path(__file__).with_name("client_program.py")


class Probe(Enum):
    """What a client tries; its errors begin with the name, in lower case."""

    HTTP = "requests to the Service"
    DNS = "DNS queries"
    POD = "requests to pods"


@dataclass(frozen=True, slots=True)
class Second:
    """One pod's count of attempts that began in one second; a second may have several."""

    second: int
    http_ok: int
    http_failed: int
    dns_ok: int
    dns_failed: int
    errors: tuple[str, ...] = ()
    pod_ok: int = 0
    pod_failed: int = 0

    def counts(self, probe: Probe) -> tuple[int, int]:
        """Return the successes and the failures."""
        match probe:
            case Probe.HTTP:
                return self.http_ok, self.http_failed
            case Probe.DNS:
                return self.dns_ok, self.dns_failed
            case Probe.POD:
                return self.pod_ok, self.pod_failed


@dataclass(frozen=True, slots=True)
class Report:
    """All that one node's pod counted."""

    node: str
    seconds: Sequence[Second] = field(default_factory=tuple)

    def between(self, first: float, last: float) -> "Report":
        """The attempts that began between two moments (Unix time)."""
        return Report(self.node, [s for s in self.seconds if first <= s.second <= last])

    def reaches(self, moment: float, probes: Iterable[Probe]) -> bool:
        """Tell whether each probe has a sample after `moment`, so that no earlier one still
        hangs.
        """
        later = [each for each in self.seconds if each.second > moment]
        return all(any(sum(each.counts(probe)) for each in later) for probe in probes)


def parse(node: str, lines: Iterable[str]) -> Report:
    """Read a client pod's log; other lines than its reports (a traceback) are left out."""
    seconds = []
    for line in lines:
        if not line.startswith("{"):
            continue
        value = json.loads(line)
        (http_ok, http_failed) = value["http"]
        (dns_ok, dns_failed) = value["dns"]
        seconds.append(
            Second(
                value["second"],
                http_ok,
                http_failed,
                dns_ok,
                dns_failed,
                tuple(value["errors"]),
                *value.get("pod", ()),
            )
        )
    return Report(node, seconds)


def manifest(namespace: str, node: str, service_ip: str) -> str:
    """The client pod of one node."""
    return json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": f"client-{node}", "namespace": namespace},
            "spec": {
                "nodeName": node,
                "terminationGracePeriodSeconds": 0,
                "tolerations": [{"operator": "Exists"}],
                "containers": [
                    {
                        "name": "client",
                        "image": "python:3.11",
                        "command": ["python3", "-c", PROGRAM.read_text(), service_ip, FULL_NAME],
                        # A BestEffort pod on a busy machine would count its own wait for the CPU.
                        "resources": {"requests": {"cpu": "500m"}},
                    }
                ],
            },
        }
    )


def witness(namespace: str, node: str, service_ip: str, peers: Sequence[str]) -> Any:
    """Return a client pod that also asks `peers`.

    It never restarts, which would replace its log.
    """
    pod = json.loads(manifest(namespace, node, service_ip))
    pod["spec"]["restartPolicy"] = "Never"
    pod["spec"]["containers"][0]["command"] += peers
    return pod


def read_report(kubectl: Kubectl, node: str) -> Report:
    return parse(node, kubectl("logs", f"client-{node}").splitlines())
