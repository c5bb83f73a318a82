"""Numbered lines of 20 pods on two nodes, each returned once whatever happens to files and
agents.
"""

import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator

import pytest

from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, Lab, call, running_lab
from support.waiting import until

pytestmark = pytest.mark.release

PODS = 20
NODES = ("node-1", "node-2")
ROTATION = ("--agent-arg=--container-log-max-size=1Ki", "--agent-arg=--container-log-max-files=500")
COUNT = """
trap 'echo "last $n"; exit' TERM
n=0
while true; do for i in 1 2 3 4 5 6 7 8 9 10; do echo "line $((n=n+1))"; done; sleep 1; done
"""


@pytest.fixture(scope="module")
def own_lab() -> Iterator[Lab]:
    with running_lab("--masters", "1", "--nodes", "2", "--no-demo", *ROTATION) as (lab, _):
        yield lab


def counter(number: int) -> dict:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"count-{number}", "labels": {"half": str(number // 10)}},
        "spec": {
            "nodeName": NODES[number % 2],
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 120,
            "containers": [{"name": "main", "image": "busybox", "command": ["sh", "-c", COUNT]}],
        },
    }


def parse(text: str) -> list[dict]:
    return [json.loads(line) for line in text.split("\n")[:-1]]


def assert_each_once(lines: list[dict]) -> None:
    """Each pod's last line says how many it wrote."""
    texts = defaultdict(list)
    for line in lines:
        texts[line["pod"]].append(line["message"])
    assert len(texts) == PODS
    for pod, (*numbered, last) in texts.items():
        count = int(last.removeprefix("last "))
        assert numbered == [f"line {n}" for n in range(1, count + 1)], pod


def test_each_log_line_is_returned_once_despite_file_and_agent_faults(own_lab: Lab, tmp_path):
    lab = own_lab
    kubectl = Kubectl(debian_build(), own_lab.kubeconfig, "shop")
    logs = [sys.executable, "-m", "wherry.cli", "logs", "--kubeconfig", lab.kubeconfig]
    logs += ["-n", "shop", "-o", "json"]

    def search(*flags: str) -> list[dict]:
        done = call([*logs, *flags])
        assert (done.returncode, done.stderr) == (0, "")
        return parse(done.stdout)

    def live_files(node: str) -> list[str]:
        return lab("exec", node, "--", "find", "/var/log/pods", "-name", "*.log*").split()

    def rotated(node: str) -> int:
        """How many pods have at least two rotated files."""
        pods = [path.split("/")[4] for path in live_files(node) if ".log." in path]
        return sum(pods.count(pod) >= 2 for pod in set(pods))

    kubectl("create", "namespace", "shop")
    until(lambda: kubectl.printed("get", "serviceaccount", "default"), "the ServiceAccount")
    followed = tmp_path / "followed"
    complaints = tmp_path / "complaints"
    with (
        followed.open("w") as out,
        complaints.open("w") as err,
        subprocess.Popen([*logs, "--follow"], stdout=out, stderr=err) as follower,
    ):
        try:
            pods = {"apiVersion": "v1", "kind": "List", "items": [*map(counter, range(PODS))]}
            kubectl("create", "-f", "-", stdin=json.dumps(pods))
            until(lambda: sum(map(rotated, NODES)) == PODS, "two rotations", timeout_s=600)

            lab("kill", "node-1", "agent")
            partial = call(logs)
            assert partial.returncode == 1
            assert partial.stderr.startswith("wherry: lines of node node-1 are missing: ")
            assert {line["node"] for line in parse(partial.stdout)} == {"node-2"}
            kubectl("delete", "pods", "--selector=half=0", "--wait=false")
            lab("start", "node-1", "agent")

            kubectl("delete", "pods", "--all", "--wait=false")
            until(lambda: '"last ' in call([*logs, "-l", "half=1"]).stdout, "a pod's end")
            lab("kill", "node-2", "agent")  # while it removes pods
            lab("start", "node-2", "agent")
            until(lambda: not kubectl.json("pods")["items"], "the deletion", timeout_s=600)
            until(lambda: not any(map(live_files, NODES)), "the removal of the live files")
            until(lambda: followed.read_text().count('"last ') >= PODS, "the followed lines")
        finally:
            follower.terminate()

    found = search()
    print(f"{len(found)} lines")
    assert_each_once(found)
    assert_each_once(parse(followed.read_text()))
    assert "lines of node node-1 are missing" in complaints.read_text()
    assert [line["time"] for line in found] == sorted(line["time"] for line in found)
    assert len(search("--grep", "^line 7$", "--selector", "half=1")) == PODS // 2

    kubectl("delete", "namespace", "shop")
    archived = call(logs)
    assert (archived.returncode, parse(archived.stdout)) == (0, found)
    assert "does not exist; searched the archive" in archived.stderr
    kubectl("create", "namespace", "shop")
    assert search() == []
    assert search("--all-namespaces", "--selector=half", "--tail=5") == found[-5:]


def test_a_guest_reads_no_archived_line_from_before_the_grant(own_lab: Lab, tmp_path):
    kubectl = Kubectl(debian_build(), own_lab.kubeconfig, "guests")
    wherry = [sys.executable, "-m", "wherry.cli"]

    def lines(kubeconfig) -> set[str]:
        done = call([*wherry, "logs", "-n", "guests", "-o", "raw", "--kubeconfig", kubeconfig])
        return set(done.stdout.split())

    def run(name: str) -> None:
        script = f"trap exit TERM; echo {name}; sleep 3600 & wait"
        kubectl("run", name, "--image=busybox", "--", "sh", "-c", script)
        until(lambda: name in lines(own_lab.kubeconfig), f"the line of {name}")

    kubectl("create", "namespace", "guests")
    until(lambda: kubectl.printed("get", "serviceaccount", "default"), "the ServiceAccount")
    run("running")
    run("before")
    kubectl("delete", "pod", "before")
    add = [
        "user",
        "add",
        "guest",
        "-n",
        "guests",
        "--role=view",
        "--kubeconfig",
        own_lab.kubeconfig,
    ]
    (tmp_path / "guest").write_text(call([*wherry, *add]).stdout)
    run("after")
    kubectl("delete", "pod", "after")
    assert lines(tmp_path / "guest") == {"running", "after"}
    assert lines(own_lab.kubeconfig) == {"running", "before", "after"}
