"""A killed master takes its Leases back at once; a scheduler that only has its files does not."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from support.clusters.hollow import first_port, lasting_cluster
from support.waiting import until

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
LEADERS = ("kube-scheduler", "kube-controller-manager")
FLAGS = [f"--{name}-arg=leader-elect-lease-duration=86400" for name in LEADERS]
"""No Lease expires during the test, so a candidate that waits for that never leads."""


def holder(cluster, name):
    return cluster.ask(f"{LEASES}/{name}")[1].get("spec", {}).get("holderIdentity")


def children(pid):
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for file in files for child in file.read_text().split()]


def lease_reads(cluster):
    series = re.findall(
        r"^apiserver_request_total\{(.*)\} (\S+)", cluster.metrics("apiserver"), re.M
    )
    wanted = ('resource="leases"', 'verb="GET"')
    return sum(float(count) for labels, count in series if all(w in labels for w in wanted))


def assert_that_a_deployment_is_scheduled(cluster):
    labels = {"app": "web"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "web"}]}}
    deployment = {
        "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": pod},
    }
    path = "/apis/apps/v1/namespaces/default/deployments"
    assert cluster.ask(path, method="POST", body=deployment)[0] == 201
    bound = "/api/v1/namespaces/default/pods?fieldSelector=spec.nodeName!%3D"
    until(lambda: cluster.ask(bound)[1]["items"], "a pod with a node")


def assert_that_it_does_not_take_over(cluster, command):
    before = holder(cluster, "kube-scheduler")
    reads = lease_reads(cluster)
    with subprocess.Popen(command, start_new_session=True) as rival:
        try:
            until(lambda: lease_reads(cluster) > reads + 10, "ten attempts of the rival")
            assert holder(cluster, "kube-scheduler") == before
        finally:
            os.killpg(rival.pid, signal.SIGKILL)


def scheduler_command(cluster, directory):
    return [
        *(sys.executable, "-m", "wherry.cli", "scheduler", "--health-port=0"),
        *(f"--apiserver={cluster.grpc}", f"--ca-file={directory}/pki/ca.crt"),
        *(
            f"--cert-file={directory}/pki/scheduler.crt",
            f"--key-file={directory}/pki/scheduler.key",
        ),
        *(f"--leader-elect-lock-dir={directory}", "--leader-elect-retry-period=0.1"),
    ]


def test_only_the_next_holder_of_the_data_directory_takes_over_at_once(tmp_path):
    data = tmp_path / "data"
    copy = tmp_path / "copy"
    port = first_port()
    with lasting_cluster(data, port, *FLAGS) as cluster:
        until(lambda: all(holder(cluster, name) for name in LEADERS), "both leaders")
        shutil.copytree(data / "pki", copy / "pki")
        shutil.copy(data / "lock", copy)
        assert_that_it_does_not_take_over(
            cluster, ["flock", copy, *scheduler_command(cluster, copy)]
        )
        assert_that_it_does_not_take_over(cluster, scheduler_command(cluster, data))  # by hand

        processes = children(cluster.pid)
        for signal_number in (signal.SIGSTOP, signal.SIGKILL):  # so that none releases its Lease
            for pid in (*processes, cluster.pid):
                os.kill(pid, signal_number)

    with lasting_cluster(data, port, *FLAGS) as cluster:
        assert_that_a_deployment_is_scheduled(cluster)
