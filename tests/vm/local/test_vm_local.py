"""`wherry local` on cgroup v2, with systemd, AppArmor and Docker's real `--privileged`.

The node image is built here: an emulated processor would take an hour for it.
"""

import json
import secrets
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib.waiting import until
from support.clusters.engines import BUSYBOX, desk_with
from support.clusters.local_shop import FETCH, WRITE, shop
from support.programs import CONDA_FORGE
from vmlib import bare, teardown
from vmlib.layout import MASTER, Layout
from vmlib.machine import PROVISION_S, Machine

pytestmark = pytest.mark.needs("podman", "mmdebstrap", "busybox")
NODE_IMAGE = "localhost/wherry-node:prebuilt"
OWNER = f"""
apt-get -qq install --yes --no-install-recommends docker.io
useradd --create-home --groups docker ann
cp {bare.WORK}/node.tar {bare.WORK}/busybox.tar /opt
chmod a+r /opt/*.tar
install {bare.WORK}/kubectl /usr/local/bin
"""


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with desk_with("podman", Path(sys.executable).with_name("wherry")) as desk:
        desk.engine("tag", desk.run("wherry", "local", "build").strip(), NODE_IMAGE)
        desk.engine("save", f"--output={tmp_path}/node.tar", NODE_IMAGE)
        desk.engine("save", f"--output={tmp_path}/busybox.tar", BUSYBOX)
    layout = Layout(f"t{secrets.token_hex(3)}")
    print(f"machines {layout.name}", flush=True)
    try:
        given = [*tmp_path.glob("*.tar"), CONDA_FORGE / "kubectl"]
        yield bare.start(layout, MASTER, "bookworm", OWNER, given, extras="")
    finally:
        teardown.destroy(layout)


def test_non_root_user_can_create_and_delete_a_one_node_cluster(machine: Machine) -> None:
    def ann(*command: str, stdin: str | None = None) -> str:
        line = ("runuser", "-u", "ann", "--", "env", "--chdir=/home/ann", *command)
        done = machine.attempt(*line, stdin=stdin, timeout_s=PROVISION_S)
        print(f"$ {' '.join(command)}\n{done.stdout}{done.stderr}", flush=True)
        return done.stdout if done.returncode == 0 else ""

    def wait(word: str, *command: str) -> None:
        until(lambda: word in ann(*command), " ".join(command), timeout_s=1200, interval_s=20)

    local = (bare.INSTALLER, "local")
    patient = f"--timeout={PROVISION_S}"
    assert ann("docker", "info", "--format={{.CgroupVersion}}") == "2\n"
    assert ann("docker", "load", "--input=/opt/node.tar")
    assert ann("docker", "load", "--input=/opt/busybox.tar")
    machine.run("rmmod", "br_netfilter")  # as with Docker 27.3 and later, which do not load it
    assert ann(*local, "create", f"--image={NODE_IMAGE}", "--publish=8081:30080", patient)
    [container] = json.loads(machine.run("docker", "inspect", "wherry-local-master-1"))
    assert container["HostConfig"]["Privileged"]
    assert "br_netfilter" in machine.run("lsmod")

    wait("loaded", bare.INSTALLER, "image", "load", "busybox:1")
    assert ann("kubectl", "apply", "-f-", stdin=shop("master-1", "master-1"))
    wait("kept", *WRITE)
    wait("kept", *FETCH)
    wait(
        f"{64 << 20}", "kubectl", "exec", "deployment/web", "--", "cat", "/sys/fs/cgroup/memory.max"
    )
    wait("master-1", "kubectl", "top", "nodes")
    agent = ann("docker", "exec", "wherry-local-master-1", "cat", "/var/lib/wherry/logs/agent.log")
    assert "registered node" in agent
    assert "cgroup not set up" not in agent

    assert ann(*local, "stop")
    assert ann("docker", "update", "--memory=1200m", "--memory-swap=1200m", "wherry-local-master-1")
    assert ann(*local, "start", patient)
    wait("1200Mi", "kubectl", "get", "node", "master-1", "-ojsonpath={.status.capacity.memory}")
    wait("kept", "curl", "-s", "--max-time", "60", "http://127.0.0.1:8081")
    assert ann(*local, "delete")
    assert machine.run("docker", "ps", "--all", "--quiet") == ""
    assert machine.run("docker", "volume", "ls", "--quiet") == ""
