"""What needs cgroup v2 under systemd, or huge pages."""

import json
from functools import partial

from lablib.waiting import until
from vmlib.checks import PODS_S, Cluster


def run(cluster: Cluster, name: str, script: str, limits: dict[str, str]) -> None:
    container = {
        "name": "c",
        "image": "busybox",
        "command": ["sh", "-c", script],
        "resources": {"limits": limits},
    }
    spec = {"restartPolicy": "Never", "containers": [container]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    cluster.kubectl("create", "-f", "-", stdin=json.dumps(pod))


def state(cluster: Cluster, name: str, field: str) -> str:
    path = f"-o=jsonpath={{.status.containerStatuses[*].state.{field}}}"
    return until(
        partial(cluster.kubectl, "get", "pod", name, path), field, timeout_s=PODS_S, interval_s=2
    )


def test_oom_in_a_child_process_kills_the_whole_container(cluster: Cluster) -> None:
    run(cluster, "oom", "tail /dev/zero; sleep 100000", {"memory": "32Mi"})
    assert state(cluster, "oom", "terminated.reason") == "OOMKilled"


def test_huge_pages_are_offered_and_limited(cluster: Cluster) -> None:
    machine = cluster.machines[0]
    machine.run("sysctl", "vm.nr_hugepages=4")
    run(cluster, "huge", "sleep 100000", {"memory": "32Mi", "hugepages-2Mi": "4Mi"})
    state(cluster, "huge", "running.startedAt")
    limits = machine.run("sh", "-c", "cat /sys/fs/cgroup/kubepods.slice/*/*/hugetlb.2MB.max")
    assert str(4 << 20) in limits.split()
