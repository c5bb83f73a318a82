"""A reader's history begins when the right was granted, on the test kit."""

import base64
import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from click.testing import CliRunner

from support.clusters.kit import QuickCluster, named
from wherry.api.errors import ExpiredError, NotFoundError
from wherry.cli.main import wherry
from wherry.testing import Cluster
from wherry.testing.client import Client

RBAC = "rbac.authorization.k8s.io/v1"
MAPS = "/api/v1/namespaces/shop/configmaps"
LIST = {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list"]}
ACCOUNT = "system:serviceaccount:shop:late"
GUESTS = ["new-binding", "new-subject", "new-rule", "aggregated", "returned", "cluster", ACCOUNT]


def binding(name: str, role: str, *users: str, kind: str = "RoleBinding") -> dict[str, Any]:
    subjects = [{"kind": "User", "name": user} for user in users]
    return named(kind, name, RBAC, subjects=subjects, roleRef={"kind": "ClusterRole", "name": role})


def settings(value: str) -> dict[str, Any]:
    return named("ConfigMap", "settings", data={"VALUE": value})


@dataclass
class Story:
    """The ConfigMap had a password at `before`, then "clean", and after the grants "later"."""

    cluster: Cluster
    before: float
    granted: float

    def get(self, user: str, path: str) -> Any:
        with Client(self.cluster.kubeconfig_for(user)) as client:
            return client.request("GET", path)

    def run(self, user: str, *words: str) -> str:
        own = ["-n", "shop", "--kubeconfig", str(self.cluster.kubeconfig_for(user))]
        return CliRunner().invoke(wherry, [*words, *own], catch_exceptions=False).output


@pytest.fixture(scope="module")
def story() -> Iterator[Story]:
    with QuickCluster(nodes=0, history=True) as cluster:

        def apply(*objects: dict[str, Any]) -> None:
            cluster.apply(*objects, namespace="shop")
            cluster.advance(10)

        collects = {"clusterRoleSelectors": [{"matchLabels": {"part": "true"}}]}
        apply(
            named("Namespace", "shop"),
            named("ClusterRole", "grows", RBAC),
            named("ClusterRole", "collects", RBAC, aggregationRule=collects),
            binding("team", "view", "old", "returned", ACCOUNT),
            binding("first", "view", "promoted"),
            binding("grows", "grows", "new-rule"),
            binding("collects", "collects", "aggregated"),
        )
        apply(binding("team", "view", "old", ACCOUNT))
        apply(settings("hunter2"), named("ConfigMap", "deleted", data={"VALUE": "hunter2"}))
        before = cluster.now
        cluster.delete("configmap/deleted", namespace="shop")
        apply(settings("clean"))
        part = named("ClusterRole", "part", RBAC, rules=[LIST])
        part["metadata"]["labels"] = {"part": "true"}
        apply(
            binding("guest", "edit", "new-binding", "promoted"),
            binding("team", "view", "old", "new-subject", "returned", ACCOUNT),
            named("ClusterRole", "grows", RBAC, rules=[LIST]),
            part,
            binding("wide", "view", "cluster", kind="ClusterRoleBinding"),
            binding("root", "cluster-admin", "root", kind="ClusterRoleBinding"),
            named("ServiceAccount", "late"),
        )
        granted = cluster.now
        cluster.delete("rolebinding/first", namespace="shop")
        cluster.advance(10)
        apply(settings("later"))
        yield Story(cluster, before, granted)


def values(story: Story, user: str, name: str, query: str = "") -> list[str]:
    changes = story.get(user, f"/history/changes{MAPS}/{name}{query}")["items"]
    return [change["object"]["data"]["VALUE"] for change in changes]


@pytest.mark.parametrize("user", GUESTS)
def test_a_guest_reads_nothing_from_before_the_grant(story: Story, user: str) -> None:
    assert values(story, user, "settings") == ["clean", "later"]
    assert values(story, user, "deleted") == []
    timeline = story.get(user, "/history/changes?namespace=shop")["items"]
    assert [each["name"] for each in timeline if each["kind"] == "ConfigMap"] == ["settings"]
    then = story.get(user, f"/history/at/{story.granted}{MAPS}/settings")
    assert then["data"] == {"VALUE": "clean"}
    token = base64.urlsafe_b64encode(json.dumps([int(story.before * 1e6), ""]).encode()).decode()
    for path in (f"{story.before}{MAPS}", f"{story.granted}{MAPS}?continue={token}"):
        with pytest.raises(ExpiredError, match="yours begins at"):
            story.get(user, f"/history/at/{path}")


@pytest.mark.parametrize("user", ["old", "promoted", "root"])
def test_an_unbroken_right_keeps_the_past(story: Story, user: str) -> None:
    assert values(story, user, "settings") == ["hunter2", "clean", "later"]


def test_former_namespaces_and_lists_of_all_have_the_same_bound(story: Story) -> None:
    assert values(story, "cluster", "settings", "?former=true") == ["clean", "later"]
    assert "deleted" not in json.dumps(story.get("cluster", "/history/changes"))
    with pytest.raises(ExpiredError):
        story.get("cluster", f"/history/at/{story.before}/api/v1/configmaps")


def test_commands_work_within_the_guests_history(story: Story) -> None:
    shown = story.run("new-binding", "history", "configmap/settings")
    assert ("first seen" in shown, "later" in shown, "hunter2" in shown) == (True, True, False)
    with pytest.raises(NotFoundError, match="not in the history"):
        story.run("new-binding", "undo", "configmap/deleted", "--dry-run")
    plan = story.run("new-binding", "undo", "configmap/settings", "--dry-run")
    assert "clean" in plan
