"""Sends the generator's objects to a cluster in rounds, as a user of one namespace.

After each round another namespace's Deployment must get its pod, and every process must be the one
that ran before, under a cap on its memory. Then the round's objects are deleted.
"""

import json
import resource
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import yaml

from support.alert_receivers import Receiver
from support.clusters.kit import deployment, named
from support.extremes.generator import Generator, Target
from wherry.api import Json
from wherry.api.errors import (
    InternalError,
    NotFoundError,
    StatusError,
    TimeoutStatusError,
    UnavailableError,
)
from wherry.testing.client import Client

CAP_BYTES = 1536 << 20
NAMESPACE = "extremes"
_ADD_ONS = (".istio.io", "gateway.networking.k8s.io", "multicluster.x-k8s.io", "helm.cattle.io")
"""Groups that `edit` lacks, and that an administrator grants to let a user have an add-on."""
_KEPT = ("ConfigMap", "Secret", "Service", "Deployment", "Gateway")
_HARD = {"pods": "8", "count/pods": "16", "limits.memory": "2Gi", "persistentvolumeclaims": "8"}
_DEFAULTS = {"type": "Container", "default": {"memory": "64Mi"}}


@dataclass
class Report:
    accepted: Counter[str] = field(default_factory=Counter)
    refused: int = 0
    peak_mib: dict[str, int] = field(default_factory=dict)
    most_cpu_s: dict[str, tuple[float, int]] = field(default_factory=dict)
    """For each process, the CPU time of its most expensive round, and that round's number."""
    running_pods: int = 0
    failures: list[str] = field(default_factory=list)
    """Requests that ended with an internal error, or without an answer."""

    def __str__(self) -> str:
        lines = [
            (
                f"{self.accepted.total()} accepted, {self.refused} refused, {self.running_pods} "
                "pods ran"
            )
        ]
        lines.append(" ".join(f"{kind}:{count}" for kind, count in sorted(self.accepted.items())))
        for name, (cpu_s, number) in self.most_cpu_s.items():
            lines.append(f"{name:32}{self.peak_mib[name]:5} MiB{cpu_s:7.1f} s in round {number}")
        return "\n".join([*lines, *self.failures])


def targets(admin: Client) -> Iterator[Target]:
    """Yield the kinds that `edit` may create, and those of the add-ons."""
    rules = admin.wait("clusterrole/edit", lambda role: role.get("rules"), timeout=180)["rules"]
    allowed = {
        (g, r)
        for each in rules
        if "create" in each["verbs"]
        for g in each["apiGroups"]
        for r in each["resources"]
    }
    documents: dict[str, Json] = {}
    seen = set()
    for kind in admin.served():
        wanted = (kind.group, kind.plural) in allowed or kind.group.endswith(_ADD_ONS)
        if not (wanted and kind.namespaced) or kind.kind in seen or kind.kind == "ServiceImport":
            continue
        seen.add(kind.kind)
        path = f"/openapi/v3/{'apis' if kind.group else 'api'}/{kind.api_version}"
        if path not in documents:
            documents[path] = admin.request("GET", path)["components"]["schemas"]
        address = {"group": kind.group, "kind": kind.kind, "version": kind.version}
        schema = next(
            s
            for s in documents[path].values()
            if address in s.get("x-kubernetes-group-version-kind", ())
        )
        yield Target(kind.api_version, kind.kind, kind.plural, schema, documents[path])


def _prepare(admin: Client, found: list[Target], directory: Path) -> Path:
    """Make the namespace as a careful owner would without a fence; return its user's kubeconfig."""
    namespace = named("Namespace", NAMESPACE)
    namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "baseline"}
    groups = sorted({each.api_version.rpartition("/")[0] for each in found})
    rules = [
        {
            "apiGroups": [g for g in groups if g.endswith(_ADD_ONS)],
            "resources": ["*"],
            "verbs": ["*"],
        }
    ]
    rbac = "rbac.authorization.k8s.io"
    user = [{"kind": "ServiceAccount", "name": NAMESPACE, "namespace": "default"}]
    admin.apply(named("ServiceAccount", NAMESPACE), namespace="default")
    admin.apply(
        namespace,
        named("LimitRange", "limits", spec={"limits": [_DEFAULTS]}),
        named("ResourceQuota", "quota", spec={"hard": _HARD}),
        named("Role", "add-ons", f"{rbac}/v1", rules=rules),
        *(
            named(
                "RoleBinding",
                name,
                f"{rbac}/v1",
                subjects=user,
                roleRef={"apiGroup": rbac, "kind": kind, "name": name},
            )
            for kind, name in (("Role", "add-ons"), ("ClusterRole", "edit"))
        ),
        namespace=NAMESPACE,
    )
    admin.wait(
        "resourcequota/quota",
        lambda quota: quota.get("status", {}).get("used"),
        namespace=NAMESPACE,
        timeout=180,
    )
    path = f"/api/v1/namespaces/default/serviceaccounts/{NAMESPACE}/token"
    token = admin.request("POST", path, {"spec": {"expirationSeconds": 86_400}})["status"]["token"]
    config = yaml.safe_load(Path(admin.kubeconfig).read_text())
    for each in config["users"]:
        each["user"] = {"token": token}
    file = directory / "user.kubeconfig"
    file.write_text(json.dumps(config))
    return file


def _usage(pid: int) -> tuple[int, float]:
    """Return a process's peak memory in MiB, and its CPU seconds."""
    status = dict(
        line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines()
    )
    times = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return int(status["VmHWM"].split()[0]) >> 10, sum(map(int, times)) / 100


class Run:
    """`processes` are the cluster's, by name. Each round's objects are saved in `directory`."""

    def __init__(
        self,
        admin: Client,
        processes: Mapping[str, int],
        mock: Receiver,
        directory: Path,
        seed: int,
    ) -> None:
        self.report = Report()
        self._admin = admin
        self._processes = processes
        self._directory = directory
        self._targets = {each.kind: each for each in targets(admin)}
        host, _, port = mock.heartbeat.split("/")[2].partition(":")
        self._generator = Generator(
            list(self._targets.values()), NAMESPACE, (host, int(port)), seed
        )
        self._rng = Random(seed)
        self._user = _prepare(admin, list(self._targets.values()), directory)
        self._cpu_s = {name: _usage(pid)[1] for name, pid in processes.items()}
        for pid in processes.values():
            resource.prlimit(pid, resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))

    @property
    def kinds(self) -> list[str]:
        return list(self._targets)

    def run(self, objects: int, per_round: int) -> Report:
        with Client(self._user) as user:
            for number in range(objects // per_round):
                self._keep_seeds(user)
                created = self._create(user, number, per_round)
                try:
                    self._serve_a_neighbour(number)
                finally:
                    self._measure(number)
                self._delete(created)
                print(f"round {number}: {self.report.accepted.total()} objects", flush=True)
        return self.report

    def _keep_seeds(self, user: Client) -> None:
        for kind in (each for each in _KEPT if each in self._targets):
            seed = self._generator.seed(kind)
            user.apply(seed | {"metadata": {"name": "seed"}}, namespace=NAMESPACE)

    def _create(self, user: Client, number: int, count: int) -> list[Json]:
        """Create `count` objects. Pods come first, before workloads have used up the quota."""
        created: list[Json] = []
        with (self._directory / f"round-{number}.jsonl").open("w") as saved:
            for attempt in range(100 * count):
                if len(created) == count:
                    return created
                missing = [kind for kind in self._targets if not self.report.accepted[kind]]
                kind = self._rng.choice(missing if missing and attempt % 2 else self.kinds)
                kind = "Pod" if len(created) < 6 and attempt < 40 else kind
                obj = self._generator.make(kind, f"r{number}-{attempt}")
                try:
                    user.request("POST", self._targets[kind].path(NAMESPACE), obj)
                except (InternalError, TimeoutStatusError, UnavailableError) as error:
                    if "too large" not in str(error):
                        self.report.failures.append(f"{kind} r{number}-{attempt}: {error}")
                        (self._directory / f"r{number}-{attempt}.json").write_text(json.dumps(obj))
                except StatusError:
                    self.report.refused += 1
                else:
                    print(json.dumps(obj), file=saved, flush=True)
                    self._generator.accept(obj)
                    self.report.accepted[kind] += 1
                    created.append(obj)
        raise AssertionError("the cluster refuses nearly everything")

    def _serve_a_neighbour(self, number: int) -> None:
        name = f"neighbour-{number}"
        self._admin.apply(deployment(name), namespace="default")
        self._admin.wait(
            f"deployment/{name}", "condition=Available", namespace="default", timeout=180
        )
        self._admin.delete(f"deployment/{name}", namespace="default")
        pods = self._admin.get("pods", namespace=NAMESPACE)
        self.report.running_pods += sum(pod["status"].get("phase") == "Running" for pod in pods)

    def _measure(self, number: int) -> None:
        for name, pid in self._processes.items():
            try:
                self.report.peak_mib[name], cpu_s = _usage(pid)
            except (OSError, KeyError):
                raise AssertionError(
                    f"{name} has died in round {number}: {self._directory}"
                ) from None
            spent = (cpu_s - self._cpu_s[name], number)
            self._cpu_s[name] = cpu_s
            self.report.most_cpu_s[name] = max(spent, self.report.most_cpu_s.get(name, spent))

    def _delete(self, created: list[Json]) -> None:
        for obj in created:
            path = f"{self._targets[obj['kind']].path(NAMESPACE)}/{obj['metadata']['name']}"
            with suppress(NotFoundError):
                self._admin.request(
                    "DELETE", f"{path}?gracePeriodSeconds=0&propagationPolicy=Background"
                )
        self._admin.patch("deployment/seed", {"spec": {"replicas": 1}}, namespace=NAMESPACE)
        for kind in ("ReplicaSet", "Job", "Pod", "PersistentVolumeClaim"):
            self._admin.request(
                "DELETE",
                f"{self._targets[kind].path(NAMESPACE)}?gracePeriodSeconds=0&propagationPolicy=Background",
            )
