"""Release 8e0634af stored zero values.

An upgrade, and Go clients after it, must roll nothing out.
"""

import copy

import pytest

from support import released
from support.clusters import hollow
from support.clusters.hollow import lasting_cluster
from support.waiting import until

pytestmark = pytest.mark.release
APPS = "/apis/apps/v1/namespaces/default"
PODS = "/api/v1/namespaces/default/pods"
OWNERS = {"deployments": 1, "statefulsets": 1, "daemonsets": hollow.NODES}
MERGE = {"Content-Type": "application/merge-patch+json"}


def workload(plural):
    container = {"name": "c", "image": "nginx:1", "env": [{"name": "A", "value": ""}], "args": []}
    container["resources"] = {"requests": {"cpu": "100u"}}
    pod = {"hostNetwork": False, "nodeSelector": {}, "containers": [container]}
    selector = {"matchLabels": {"app": plural}, "matchExpressions": []}
    template = {"metadata": {"labels": {"app": plural}, "annotations": {}}, "spec": pod}
    return {"metadata": {"name": plural}, "spec": {"selector": selector, "template": template}}


def as_go_writes(obj):
    obj = copy.deepcopy(obj)
    spec = obj["spec"]
    template = obj["spec"]["template"]
    pod = template["spec"]
    [container] = template["spec"]["containers"]
    del spec["selector"]["matchExpressions"], template["metadata"]["annotations"]
    del pod["hostNetwork"], pod["nodeSelector"], container["args"], container["env"][0]["value"]
    container["resources"] = {"requests": {"cpu": "1m"}}
    if obj["kind"] == "StatefulSet":
        spec["serviceName"] = ""
    del obj["metadata"]["resourceVersion"]
    return obj


def listed(cluster, path):
    return cluster.ask(path)[1]["items"]


def settled(cluster):
    """Wait until the controllers have seen the last generations; return what a rollout would
    change.
    """

    def done():
        owners = [listed(cluster, f"{APPS}/{plural}")[0] for plural in OWNERS]
        running = [p for p in listed(cluster, PODS) if p["status"]["phase"] == "Running"]
        return len(running) == sum(OWNERS.values()) and all(
            each["status"].get("observedGeneration") == each["metadata"]["generation"]
            for each in owners
        )

    until(done, "the pods")
    paths = (PODS, f"{APPS}/replicasets", f"{APPS}/controllerrevisions")
    return {each["metadata"]["uid"] for path in paths for each in listed(cluster, path)}


def test_an_upgrade_and_a_write_back_start_no_rollout(tmp_path):
    port = hollow.first_port()
    python = released.checkout(released.SECOND, tmp_path / "old")
    with lasting_cluster(tmp_path / "data", port, python=python) as old:
        for plural in OWNERS:
            assert old.ask(f"{APPS}/{plural}", method="POST", body=workload(plural))[0] == 201
        before = settled(old)
        stored = {plural: listed(old, f"{APPS}/{plural}")[0] for plural in OWNERS}
    with lasting_cluster(tmp_path / "data", port) as new:
        for plural, was in stored.items():
            path = f"{APPS}/{plural}/{plural}"
            sent = as_go_writes(was)
            sent["metadata"]["labels"] = {"seen": "yes"}
            code, answer = new.ask(path, method="PUT", body=sent)
            assert code == 200, answer
            assert answer["metadata"]["generation"] == was["metadata"]["generation"]
            # A change beside the template, by which the test knows that the controller has looked.
            new.ask(path, method="PATCH", body={"spec": {"revisionHistoryLimit": 5}}, headers=MERGE)
        assert settled(new) == before
