"""What RBAC and the audit log add to a request, and what CEL rules cost beside a creation.

Three API servers with 1,000 roles and bindings take turns with short batches of the same requests.
The first is asked by an administrator, for whom no role is looked up; the second by a user whom one
of the roles authorizes; the third by that user, with an audit log. A figure is the median ratio of
their CPU times within a turn, so a machine that is busy now and then moves it little.
"""

import argparse
import asyncio
import os
import statistics
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import _custom_rules
import uvloop
from _api_load import CONFIG_MAPS, PODS, ask, config_map, pod
from _api_server import USER, Servers
from _report import Report

from lablib.chaos.rest import Connection

ROLES = 1000
CLIENTS = 8
BATCH = 48
RBAC = "/apis/rbac.authorization.k8s.io/v1"
Request = Callable[[int], tuple[Any, ...]]
"""The arguments of `ask` for the request with a number."""
OPERATIONS: dict[str, tuple[Request, float, float]] = {
    "create ConfigMap": (lambda n: ("POST", CONFIG_MAPS, config_map(n)), 1.13, 1.15),
    "update ConfigMap": (
        lambda n: ("PUT", f"{CONFIG_MAPS}/cm-{n}", config_map(n, n + 1)),
        1.13,
        1.15,
    ),
    "get ConfigMap": (lambda n: ("GET", f"{CONFIG_MAPS}/cm-{n}"), 1.10, 1.3),
    "create Pod": (lambda n: ("POST", PODS, pod(n)), 1.08, 1.10),
}
"""A request, the bound of the user beside the administrator, and that of the audit log."""


class Side:
    """An API server, and one user's connections to it."""

    def __init__(self, servers: Servers, user: str) -> None:
        self._servers = servers
        self._connections = [servers.connection(user) for _ in range(CLIENTS)]

    async def cost_ms(self, request: Request, numbers: range) -> float:
        """Send the requests; return the API server's CPU time for one."""
        left = iter(numbers)

        async def client(connection: Connection) -> None:
            for number in left:
                await ask(connection, *request(number))

        used = self._servers.apiserver_cpu_s()
        await asyncio.gather(*map(client, self._connections))
        await asyncio.sleep(0.12)  # the audit log writes its batch
        return (self._servers.apiserver_cpu_s() - used) / len(numbers) * 1000


def _role(number: int) -> tuple[str, str, object]:
    resources = ["configmaps", "pods"] if number == ROLES - 1 else [f"things-{number}"]
    rule = {"apiGroups": [""], "resources": resources, "verbs": ["get", "create", "update"]}
    role = {"metadata": {"name": f"role-{number}"}, "rules": [rule]}
    return "POST", f"{RBAC}/clusterroles", role


def _binding(number: int) -> tuple[str, str, object]:
    """Bind every hundredth role to the user; only the last of these allows the requests."""
    binding = {
        "metadata": {"name": f"binding-{number}"},
        "roleRef": {"kind": "ClusterRole", "name": f"role-{number}"},
        "subjects": [{"kind": "User", "name": USER if number % 100 == 99 else f"user-{number}"}],
    }
    return "POST", f"{RBAC}/clusterrolebindings", binding


async def compare(report: Report, servers: list[Servers], turns: int) -> None:
    for each in servers:
        admin = Side(each, "admin")
        for creation in (_role, _binding):
            await admin.cost_ms(creation, range(ROLES))
        await ask(each.connection(), "GET", f"{RBAC}/clusterrolebindings?limit=1")  # all are cached
    sides = [Side(*pair) for pair in zip(servers, ("admin", USER, USER), strict=True)]
    for name, (request, goal, audit_goal) in OPERATIONS.items():
        costs: dict[Side, list[float]] = {side: [] for side in sides}
        rules_ms = []
        for turn in range(turns):
            for side in sides[turn % 3 :] + sides[: turn % 3]:
                costs[side].append(
                    await side.cost_ms(request, range(turn * BATCH, (turn + 1) * BATCH))
                )
                if name == "create ConfigMap" and side is sides[0]:
                    # In the same turn: a shared processor's speed changes from second to second.
                    rules_ms.append(1000 / _custom_rules.rate())
        unchecked, checked, audited = costs.values()
        report.add(f"{name}: administrator", statistics.median(unchecked), "ms/op")
        line = f"{name}: user, to administrator"
        report.add(line, _ratio(checked, unchecked), "x", f"<= {goal}")
        line = f"{name}: with audit at Metadata, to without"
        report.add(line, _ratio(audited, checked), "x", f"<= {audit_goal}")
        if rules_ms:
            report.add("20 CEL rules", statistics.median(rules_ms), "ms/op")
            line = "20 CEL rules, to that creation"
            report.add(line, _ratio(rules_ms, unchecked), "x", "<= 0.33")


def _ratio(costs: list[float], floors: list[float]) -> float:
    return statistics.median(cost / floor for cost, floor in zip(costs, floors, strict=True))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--turns", type=int, default=30, help="batches of each request")
    options = parser.parse_args()
    report = Report("admission")
    with ExitStack() as stack:
        servers = [Servers(os.sched_getaffinity(0)) for _ in range(3)]
        for each in servers:
            stack.callback(each.stop)
        unchecked, checked, audited = servers
        unchecked.start()
        checked.start()
        audited.start("--audit-log-path", f"{audited.directory}/audit.log")
        uvloop.run(compare(report, servers, options.turns))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
