"""Hollow mode with the calls that only Linux has taken away (`support/without_linux`)."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import support
from support.clusters.hollow import READY, HollowCluster, first_port
from support.waiting import until

WITHOUT_LINUX = {**os.environ, "PYTHONPATH": str(Path(support.__file__).parent / "without_linux")}
RULES = "rules: [{match: {owner: Job}, creates: [{kind: Secret, name: left}]}]"
JOB = {
    "metadata": {"name": "j"},
    "spec": {
        "template": {
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "busybox"}]}
        }
    },
}


KIT = f"""
import sys
from wherry.testing import Cluster

with Cluster(nodes=1, hollow_rules={RULES!r}) as template, template.fork() as cluster:
    cluster.apply({{"apiVersion": "batch/v1", "kind": "Job", **{JOB!r}}})
    operator = cluster.run([sys.executable, "-c", "import signal; signal.pause()"])
    cluster.advance(5)
    cluster.wait("job/j", "condition=Complete")
    cluster.get("secret/left")
    operator.stop()
    print(cluster.logs(cluster.get("pods")[0]["metadata"]["name"]), operator.returncode)
"""


def test_kit_forks_a_cluster_and_runs_a_job_without_linux_calls() -> None:
    done = subprocess.run(
        [sys.executable, "-c", KIT], env=WITHOUT_LINUX, capture_output=True, text=True, timeout=300
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("hollow container c of pod default/j-")
    assert done.stdout.endswith(" -15\n")


def test_wherry_up_runs_a_hollow_job_and_leaves_no_process_when_killed(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    log = tmp_path / "up.log"
    port = first_port()
    (tmp_path / "rules.yaml").write_text(RULES)
    up = [sys.executable, "-m", "wherry.cli", "up", f"--data-dir={directory}"]
    up += [f"--ports-from={port}", "--hollow-complete-jobs", "--hollow-rules=rules.yaml"]
    with (
        log.open("wb") as output,
        subprocess.Popen(
            up, stdout=output, stderr=output, env=WITHOUT_LINUX, cwd=tmp_path
        ) as process,
    ):
        cluster = HollowCluster(directory, port, process.pid)
        try:
            until(lambda: process.poll() is not None or READY in log.read_text(), "a start")
            assert process.poll() is None, log.read_text()
            jobs = "/apis/batch/v1/namespaces/default/jobs"
            default = "/api/v1/namespaces/default"
            assert cluster.ask(jobs, method="POST", body=JOB)[0] == 201
            until(lambda: cluster.ask(f"{jobs}/j")[1]["status"].get("succeeded"), "the Job")
            assert cluster.ask(f"{default}/secrets/left")[0] == 200
            (pod,) = cluster.ask(f"{default}/pods")[1]["items"]
            assert cluster.ask(f"{default}/pods/{pod['metadata']['name']}/log")[0] == 200
        finally:
            process.send_signal(signal.SIGKILL)
    assert not [name for name, tail in cluster.logs().items() if "Traceback" in tail]
    until(lambda: not children(directory), "the end of the children")


def children(directory: Path) -> list[str]:
    listed = subprocess.run(["ps", "-A", "-ww", "-o", "args="], capture_output=True, text=True)
    return [line for line in listed.stdout.splitlines() if str(directory) in line]
