"""The kit's nodes and containers fail, and its timers agree with its date."""

from datetime import datetime

import pytest

from support.clusters.kit import QuickCluster, deployment, named
from support.clusters.kit import cluster as cluster
from support.waiting import until
from wherry.api.errors import ConfigError, NotFoundError, StatusError
from wherry.api.times import parse_time
from wherry.testing import Cluster
from wherry.testing.virtual_time_loop import REAL

APP = [{"name": "app", "image": "app"}]
JOB = {"template": {"spec": {"restartPolicy": "Never", "containers": APP}}}


def pod(name, **spec):
    return named("Pod", name, spec={"containers": APP, **spec})


def restarts(obj):
    return [each["restartCount"] for each in obj["status"]["containerStatuses"]]


def test_stopped_nodes_pods_are_evicted_and_removed_when_it_restarts(cluster):
    cluster.apply(deployment("web"))
    (first,) = cluster.wait("pods", "condition=Ready")
    node = first["spec"]["nodeName"]
    name = first["metadata"]["name"]
    cluster.stop_node(node)
    cluster.stop_node(f"node/{node}")
    with pytest.raises(StatusError, match=f"node {node} is stopped"):
        cluster.logs(name)

    cluster.advance(60, settle=0)
    cluster.wait(f"node/{node}", "condition=Ready=Unknown", timeout=0)
    cluster.wait(f"pod/{name}", "condition=Ready=False", timeout=0)
    cluster.advance(310, settle=0)
    assert cluster.get(f"pod/{name}")["metadata"]["deletionTimestamp"]
    cluster.wait("deploy/web", "condition=Available", timeout=0)

    cluster.start_node(node)
    cluster.start_node(node)
    cluster.wait(f"node/{node}", "condition=Ready")
    cluster.wait(f"pod/{name}", "delete")
    assert "log of the cluster" not in cluster.report()


def test_a_reboot_restarts_containers_also_in_a_fork(cluster):
    cluster.apply(
        pod("a", nodeName="node-0"), pod("once", nodeName="node-0", restartPolicy="Never")
    )
    cluster.wait("pods", "condition=Ready")
    cluster.stop_node("node-0")
    cluster.apply(pod("meanwhile", nodeName="node-0"))
    with cluster.fork() as fork:
        fork.advance(5)
        assert fork.get("pod/meanwhile")["status"]["phase"] == "Pending"
        fork.start_node("node-0")
        fork.wait("pod/a", lambda found: restarts(found) == [1])
        fork.wait("pod/once", lambda found: found["status"]["phase"] == "Failed")
        fork.wait("pod/meanwhile", "condition=Ready")
        assert "hollow" in fork.logs("a")
        assert fork.request("GET", "/api/v1/nodes/node-0/proxy/stats/summary")["pods"]


def test_crash_ends_containers_and_the_restart_policy_decides(cluster):
    two = [*APP, {"name": "side", "image": "side"}]
    cluster.apply(pod("two", containers=two), pod("once", containers=two, restartPolicy="Never"))
    cluster.wait("pods", "condition=Ready")

    cluster.crash("pod/two", container="side", exit_code=3)
    side = cluster.get("pod/two")["status"]["containerStatuses"][1]
    assert (side["state"] | side["lastState"])["terminated"]["exitCode"] == 3
    cluster.wait("pod/two", lambda found: restarts(found) == [0, 1])
    cluster.crash("once")
    cluster.wait("pod/once", lambda found: found["status"]["phase"] == "Failed")

    with pytest.raises(ConfigError, match="default/once: it has no running container"):
        cluster.crash("once")
    with pytest.raises(ConfigError, match="no running container 'typo'"):
        cluster.crash("two", container="typo")
    with pytest.raises(ConfigError, match="0 to 255"):
        cluster.crash("two", exit_code=256)
    with pytest.raises(NotFoundError):
        cluster.crash("two", namespace="kept")
    with pytest.raises(ConfigError, match="this cluster has node-0, node-1, node-2"):
        cluster.stop_node("node-3")


def test_hollow_rule_matching_no_app_container_applies_to_init_containers(cluster):
    cluster.set_hollow_rules(
        [
            {"match": {"image": "migrate"}, "exitCode": 1},
            {"match": {"name": "both"}, "runSeconds": "never"},
        ]
    )
    annotated = pod("annotated", initContainers=[{"name": "init", "image": "init"}])
    annotated["metadata"]["annotations"] = {"wherry.io/hollow-run-seconds": "never"}
    cluster.apply(
        pod("failing", initContainers=[{"name": "init", "image": "migrate"}]),
        pod("both", initContainers=[{"name": "init", "image": "app"}]),
        annotated,
    )
    cluster.advance(15)
    phases = {each["metadata"]["name"]: each["status"]["phase"] for each in cluster.get("pods")}
    assert phases == {"failing": "Pending", "both": "Running", "annotated": "Running"}

    cluster.set_hollow_rules([])
    cluster.advance(40)
    cluster.wait("pod/failing", "condition=Ready", timeout=0)


def test_fork_has_already_fired_timers_due_before_its_start_time(cluster):
    cluster.apply(named("Job", "brief", "batch/v1", spec={**JOB, "ttlSecondsAfterFinished": 20}))
    ended = parse_time(cluster.wait("job/brief", "condition=Complete")["status"]["completionTime"])
    cluster.advance(max(0, ended + 19 - cluster.now))
    due = REAL.now() + 2
    cluster.fork().close()
    until(lambda: REAL.now() > due, "the end of the Job's TTL")
    with cluster.fork() as fork:
        assert fork.get("jobs") == []


def test_new_cluster_has_fresh_node_leases_and_no_not_ready_event():
    with QuickCluster(nodes=1) as new:
        now = new.now
        (lease,) = new.get("leases", namespace="kube-node-lease")
        assert now - parse_time(lease["spec"]["renewTime"]) < 40
        assert "NodeNotReady" not in [each["reason"] for each in new.get("events")]


@pytest.mark.parametrize(
    "date", ["2031-03-01T00:59:00+01:00", datetime.fromisoformat("2020-02-29T23:59:00")]
)
def test_every_fork_begins_at_the_given_date(date):
    start = parse_time(date if isinstance(date, str) else f"{date.isoformat()}Z")
    spec = {"schedule": "0 0 1 3 *", "timeZone": "Etc/UTC", "jobTemplate": {"spec": JOB}}
    began = REAL.now()
    with QuickCluster(nodes=1, date=date) as template:
        template.apply(named("CronJob", "yearly", "batch/v1", spec=spec))
        assert start <= template.now <= start + REAL.now() - began
        template.fork().close()
        frozen = REAL.now()
        until(lambda: REAL.now() > frozen + 1, "a later second")
        for _ in range(2):
            asked = REAL.now()
            with template.fork() as fork:
                fork.wait("nodes", "condition=Ready", timeout=0)
                assert fork.now < start + (frozen - began) + (REAL.now() - asked)
                assert fork.now - fork.offset == pytest.approx(REAL.now(), abs=30)
                assert fork.get("jobs") == []
                fork.advance(70, settle=0)
                fork.wait("jobs", "condition=Complete", timeout=0)


@pytest.mark.parametrize("date", ["tomorrow", "", "0001-01-01", 5])
def test_a_date_that_cannot_be_read_is_refused(date):
    with pytest.raises(ConfigError, match="expected one such as"):
        Cluster(date=date)
