"""`wherry why` on the test kit: keys, states over time, output, the history, and a viewer's
rights.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from support.clusters.kit import QuickCluster
from support.controllers.why_questions import ingress, job, made, service, workload
from wherry.api.errors import NotFoundError
from wherry.cli.main import wherry
from wherry.testing import Cluster
from wherry.testing.client import Client

Json = dict[str, Any]
APART = {
    "podAntiAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {
                "labelSelector": {"matchLabels": {"app": "web"}},
                "topologyKey": "kubernetes.io/hostname",
            }
        ]
    }
}
RBAC = "rbac.authorization.k8s.io"


@pytest.fixture(scope="module")
def template() -> Iterator[Cluster]:
    with QuickCluster(nodes=2, history=True) as made_one:
        yield made_one


@pytest.fixture
def cluster(template: Cluster) -> Iterator[Cluster]:
    with template.fork() as fork:
        yield fork


def run(kubeconfig: Path, words: str) -> Result:
    arguments = [*words.split(), "--kubeconfig", str(kubeconfig)]
    return CliRunner().invoke(wherry, arguments, catch_exceptions=False)


def why(cluster: Cluster, words: str = "") -> str:
    return run(cluster.kubeconfig, f"why {words}").output


def listed(cluster: Cluster, state: str = "broken") -> list[str]:
    problems = json.loads(why(cluster, "-A -o json"))["problems"]
    return [each["key"] for each in problems if each["state"] == state]


def grant(cluster: Cluster, user: str, role: str) -> Path:
    ref = {"apiGroup": RBAC, "kind": "ClusterRole", "name": role}
    cluster.apply(made("RoleBinding", user, roleRef=ref, subjects=[{"kind": "User", "name": user}]))
    cluster.advance(1)
    return cluster.kubeconfig_for(user)


def using(name: str, kind: str = "configMapRef") -> list[Json]:
    return [{"name": "main", "image": "web", "envFrom": [{kind: {"name": name}}]}]


def test_crash_loop_is_reported_as_one_problem_with_a_stable_key(cluster: Cluster) -> None:
    crashing = {"run-seconds": "8", "exit-code": "1", "ready-after": "4"}
    cluster.apply(workload("web", replicas=3, hollow=crashing), service("web"))
    cluster.advance(70)
    for step in range(12):
        assert listed(cluster) == ["default/deployment.apps/web/Failing"]
        if step == 6:
            cluster.delete(f"pod/{cluster.get('pods')[0]['metadata']['name']}")
        cluster.advance(5)
    assert run(cluster.kubeconfig, "why --exit-code").exit_code == 3
    assert run(cluster.kubeconfig, "why").exit_code == 0
    assert run(cluster.kubeconfig, "why -n kube-system --exit-code").exit_code == 0


def test_a_cron_job_is_broken_until_a_job_succeeds(cluster: Cluster) -> None:
    rule = {"match": {"owner": "CronJob"}, "runSeconds": 30}
    cluster.set_hollow_rules([rule | {"exitCode": 1}])
    template = {"spec": job() | {"backoffLimit": 0}}
    cluster.apply(made("CronJob", "task", {"schedule": "* * * * *", "jobTemplate": template}))
    cluster.advance(100)
    for _ in range(5):
        assert listed(cluster) == ["default/cronjob.batch/task/Failing"]
        cluster.advance(15)
    cluster.set_hollow_rules([rule])
    cluster.advance(100)
    assert listed(cluster) == []


def test_lost_node_is_reported_as_one_root_cause(cluster: Cluster) -> None:
    cluster.apply(workload("web", replicas=2, affinity=APART), service("web"))
    cluster.apply(workload("db", kind="StatefulSet", replicas=4), service("db"))
    cluster.advance(10)
    node = cluster.get("pod/db-0")["spec"]["nodeName"]
    cluster.stop_node(node)
    for seconds in (70, 300, 600):
        cluster.advance(seconds)
        assert listed(cluster) == [f"node/{node}/NodeNotReady"]


def test_rollout_job_retry_and_drain_are_not_reported_as_problems(cluster: Cluster) -> None:
    def stays_quiet() -> None:
        for _ in range(6):
            assert listed(cluster) == []
            cluster.advance(4)

    web = workload("web", replicas=2, affinity=APART, hollow={"ready-after": "5"})
    web["spec"]["strategy"] = {"rollingUpdate": {"maxUnavailable": 1}}
    cluster.apply(web, service("web"))
    cluster.advance(10)
    cluster.set_hollow_rules([{"match": {"owner": "Job"}, "exitCode": 1}])
    cluster.apply(made("Job", "task", job()))
    cluster.patch("deployment/web", {"spec": {"template": {"metadata": {"labels": {"v": "2"}}}}})
    cluster.advance(2)
    cluster.set_hollow_rules([])
    stays_quiet()
    assert cluster.get("job/task")["status"].items() >= {"failed": 1, "succeeded": 1}.items()
    pod = cluster.get("pods", labels="app=web")[0]
    cluster.patch(f"node/{pod['spec']['nodeName']}", {"spec": {"unschedulable": True}})
    cluster.delete(f"pod/{pod['metadata']['name']}")
    stays_quiet()
    assert listed(cluster, "waiting") == [f"node/{pod['spec']['nodeName']}/Cordoned"]
    assert run(cluster.kubeconfig, "why --exit-code").exit_code == 4


def test_stuck_rollout_appears_in_the_problem_list(cluster: Cluster) -> None:
    gated = workload("gated", readinessGates=[{"conditionType": "example.test/registered"}])
    gated["spec"]["progressDeadlineSeconds"] = 15
    cluster.apply(gated, service("gated"), workload("web", replicas=2, affinity=APART))
    cluster.advance(10)
    cluster.patch("deployment/web", {"spec": {"template": {"metadata": {"labels": {"v": "2"}}}}})
    cluster.advance(20)
    overdue, blocked, _ = why(cluster).replace(f"\n{'':<9}", " ").splitlines()
    assert overdue.startswith("broken   pod/gated-")
    assert "example.test/registered. deployment/gated has made no progress" in overdue
    assert "service/gated" in overdue
    assert blocked.startswith("broken   pod/web-")
    remedies = why(cluster, "-v")
    assert "spec.readinessGates" in remedies
    assert "set spec.strategy.rollingUpdate.maxUnavailable to 1" in remedies
    cluster.patch(
        "deployment/web", {"spec": {"strategy": {"rollingUpdate": {"maxUnavailable": 1}}}}
    )
    cluster.wait("deployment/web", lambda web: web["status"].get("updatedReplicas") == 2)
    with pytest.raises(NotFoundError, match='namespaces "typo" not found'):
        why(cluster, "-n typo")


def test_intended_annotation_hides_only_the_reasons_it_lists(cluster: Cluster) -> None:
    def mark(what: str, reasons: str) -> None:
        cluster.patch(what, {"metadata": {"annotations": {"wherry.io/intended": reasons}}})

    cluster.apply(workload("web", hollow={"exit-code": "1"}), service("web"))
    cluster.advance(40)
    mark("deployment/web", "OOMKilled")
    assert listed(cluster) == ["default/deployment.apps/web/Failing"]
    mark("deployment/web", "OOMKilled, ContainerExited")
    assert why(cluster).splitlines() == [
        "Nothing is wrong in namespace default.",
        "Marked as intended: 1 (-v lists them).",
    ]
    for name in ("deployment/web", "service/web"):
        answer = json.loads(why(cluster, f"{name} -o json"))
        assert (answer["state"], answer["intended"]) == ("fine", True)


def test_why_uses_history_to_report_changed_and_deleted_objects(cluster: Cluster) -> None:
    settings = made("ConfigMap", "settings", data={"PASSWORD": "old-word"})
    cluster.apply(settings, workload("stale", containers=using("settings")), workload("web"))
    cluster.apply(workload("gone"), service("gone"), workload("often"))
    cluster.advance(10)
    with Client(grant(cluster, "alice", "edit")) as alice:
        alice.patch("configmap/settings", {"data": {"PASSWORD": "new-word"}})
        alice.apply(workload("web", image="does-not-exist/web"))
        alice.delete("deployment/gone")
        for number in range(4):
            labels = {"metadata": {"labels": {"n": str(number)}}}
            alice.patch("deployment/often", {"spec": {"template": labels}})
            cluster.advance(10)
    text = why(cluster, "-v")
    assert "by alice: spec.template.spec.containers[0].image from web to does-not-exist/web" in text
    assert "started before configmap/settings was changed" in text
    assert "by alice: data.PASSWORD." in text
    assert "-word" not in text
    assert "create deployment/gone again" in why(cluster, "service/gone")
    assert "metadata.labels.n was changed 4 times, by alice" in why(cluster, "deployment/often")
    cluster.delete("configmap/settings")
    assert "configmap/settings was deleted" in why(cluster, "deployment/stale")
    assert "was deleted" not in why(cluster, "deployment/stale --at 5s")

    cluster.apply(made("Namespace", "new"))
    lines = run(cluster.kubeconfig, "history --since 1d").output.splitlines()
    by_alice = [line.split()[1:3] for line in lines if "by alice" in line]
    assert by_alice[:3] == [
        ["configmap/settings", "changed"],
        ["deployment/web", "changed"],
        ["deployment/gone", "deleted"],
    ]
    assert not [line for line in lines if " pod/" in line]
    assert " pod/" in run(cluster.kubeconfig, "history --routine").output
    assert "namespace/new created" in run(cluster.kubeconfig, "history -A --tail 1").output
    made_by_server = run(cluster.kubeconfig, "history -n new configmap/kube-root-ca.crt -o short")
    assert "created by system:apiserver" in made_by_server.output


def test_why_reveals_nothing_beyond_the_viewers_rbac_permissions(cluster: Cluster) -> None:
    """Each `hidden` is in a place that the role `view` in `default` does not open."""
    logs = "\x1b[2Jpassword refused\nlookup db.other.svc.cluster.local: no such host"
    said = {"app=web": logs, "app=login": "wrong password"}
    cluster.set_hollow_rules(
        [{"match": {"labels": app}, "exitCode": 1, "logs": said[app]} for app in said]
    )
    secret = made("Secret", "login", stringData={"HIDDEN": "hidden\n"})
    rival = ingress("hidden")
    cluster.apply(made("Namespace", "other"), rival, service("settings"), namespace="other")
    cluster.apply(made("ConfigMap", "settings"), namespace="other")
    cluster.apply(made("IngressClass", "wherry", {"controller": "wherry.io/ingress"}))
    cluster.patch("ingress/hidden", {"spec": {"ingressClassName": "wherry"}}, namespace="other")
    cluster.advance(2)
    cluster.apply(
        secret, workload("web"), workload("login", containers=using("login", "secretRef"))
    )
    cluster.apply(workload("lacks", containers=using("settings")), workload("up"), service("up"))
    cluster.apply(ingress("up", ingressClassName="wherry"))
    cluster.advance(20)
    cluster.patch("secret/login", {"metadata": {"labels": {"hidden": "yes"}}})
    questions = [
        "why -v",
        "why -o json",
        "why deployment/web -v",
        "why deployment/lacks",
        "why ingress/up",
        "why service/up",
        "why --from deployment/up --to svc/up --connect",
        "history --routine",
    ]
    private = ("HIDDEN", "other/hidden", "one in namespace other", "secret/login", "no Service db")
    everything = "".join(run(cluster.kubeconfig, each).output for each in questions)
    assert [each for each in private if each not in everything] == []

    viewer = grant(cluster, "viewer", "view")
    seen = "".join(run(viewer, each).output for each in questions)
    assert [each for each in private if each in seen] == []
    assert "| \\x1b[2Jpassword refused" in seen
    assert "you may not create pods/portforward" in seen
    assert 'cannot create resource "pods/exec"' in seen

    rules = [
        {
            "apiGroups": ["", "apps"],
            "resources": ["pods", "deployments", "replicasets"],
            "verbs": ["get", "list"],
        }
    ]
    cluster.apply(made("ClusterRole", "no-logs", rules=rules) | {"apiVersion": f"{RBAC}/v1"})
    without = run(grant(cluster, "guest", "no-logs"), "why deployment/web").output
    assert "password" not in without
    assert "its output (you may not get pods/log)" in without
