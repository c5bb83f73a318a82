"""`wherry install` and `wherry uninstall` from the wheel, each test on a new machine.

With WHERRY_VM_KEEP=1 the machine of a test stays, to be looked at with `scripts/vm ssh --name NAME`.
"""

import json
import os
import re
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib.images import ingress
from lablib.shell import in_netns, run
from lablib.waiting import until
from support import released
from vmlib import bare, checks, cluster, teardown, traces
from vmlib.checks import ANSWERS_S, NAMESPACE, PODS_S, Cluster
from vmlib.layout import MASTER, OUTSIDE, PROJECT, REGISTRY, Layout, nodes
from vmlib.machine import PROVISION_S, Machine

[NODE] = nodes(1)
PATIENT = ("--timeout", str(cluster.READY_S))
MIRROR = ("--registry-mirror", REGISTRY)
TOKEN = f"{bare.HOME}/join.token"


@pytest.fixture
def layout() -> Iterator[Layout]:
    made = Layout(f"t{secrets.token_hex(3)}")
    print(f"machines {made.name}")
    try:
        yield made
    finally:
        if not os.environ.get("WHERRY_VM_KEEP"):
            teardown.destroy(made)


def shown(machine: Machine, *command: str) -> str:
    """Run a long command, and print what it printed."""
    done = machine.attempt(*command, timeout_s=PROVISION_S)
    print(f"$ {' '.join(command)}\n{done.stdout}{done.stderr}")
    assert done.returncode == 0
    return done.stdout + done.stderr


def install(machine: Machine, *flags: str) -> None:
    """Install, and delete the wheel and its environment: the machine must not need them."""
    shown(machine, bare.INSTALLER, "install", *PATIENT, *flags)
    machine.run("rm", "-r", bare.HOME)


def master_outside(layout: Layout, machine: Machine) -> None:
    cluster.start_master_outside(layout)
    machine.run("sh", "-c", f"umask 077; cat > {TOKEN}", stdin=layout.token.read_text())


def join(layout: Layout, machine: Machine) -> Cluster:
    master_outside(layout, machine)
    install(machine, *MIRROR, "--join", str(OUTSIDE), "--token-file", TOKEN)
    cluster.wait_for_nodes(layout, [NODE.name])
    return Cluster(layout, [machine])


def fetch(layout: Layout, url: str, *options: str) -> str:
    """Ask from outside the machine, until there is an answer."""
    command = in_netns(layout.netns, ["curl", "-sSf", "--max-time", "60", *options, url])
    return until(lambda: run(command), f"an answer of {url}", timeout_s=PODS_S, interval_s=5)


def purge_leaves_no_trace(machine: Machine, before: traces.Snapshot) -> None:
    said = shown(machine, "wherry", "uninstall", "--purge")
    after = traces.snapshot(machine)
    new = traces.new_packages(before, after)
    dependencies = set(machine.run("apt-mark", "showauto").split())
    assert new - dependencies <= set(re.split(r"[\s,]+", said))
    left = traces.differences(before, after, traces.files_of(machine, new))
    assert not left, "\n".join(left)


def run_database(on: Cluster) -> None:
    """Start the pod `db` with a local-path volume and a Secret, and write to its volumes."""
    meta = {"name": "db", "namespace": NAMESPACE}
    wanted = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": wanted}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "stringData": {"key": "1"}}
    pod = checks.pod("db", on.names[0], "ClusterFirst")
    pod["metadata"]["labels"] = {}
    pod["spec"]["volumes"] += [
        {"name": "claim", "persistentVolumeClaim": {"claimName": "db"}},
        {"name": "secret", "secret": {"secretName": "db"}},
    ]
    pod["spec"]["containers"][0]["volumeMounts"] += [
        {"name": name, "mountPath": f"/{name}"} for name in ("claim", "secret")
    ]
    items = {"apiVersion": "v1", "kind": "List", "items": [claim, secret, pod]}
    on.kubectl("apply", "-f", "-", stdin=json.dumps(items))
    checks.wait_for_pods(on, {})
    checks.inside(on, "db", "sh", "-c", "echo rows > /claim/file; echo scratch > /data/file")


def test_debian_12_serves_an_ingress_reboots_and_uninstalls_cleanly(layout: Layout) -> None:
    machine = bare.start(layout, MASTER, "bookworm")
    cluster.add_image(layout, ingress.RECIPE)
    before = traces.snapshot(machine)
    install(machine, *MIRROR, "--enable", "ingress", *cluster.SLOW_MASTER)
    layout.kubeconfig.write_text(machine.run("cat", f"{cluster.STATE}/admin.kubeconfig"))
    on = Cluster(layout, [machine])
    checks.pods_run_on_every_node(on)
    rule = "--rule=web.example/*=web:80"
    on.kubectl("create", "ingress", "web", "-n", NAMESPACE, rule)
    request = f"http://{MASTER.address}/", "--header", "Host: web.example"
    assert fetch(layout, *request) == "master\n"

    checks.pods_survive_a_reboot(on, machine)
    assert fetch(layout, *request) == "master\n"
    checks.no_log_has_a_traceback(machine)

    purge_leaves_no_trace(machine, before)


def test_debian_13_joins_runs_a_pod_and_reboots(layout: Layout) -> None:
    machine = bare.start(layout, NODE, "trixie", extras="")
    assert machine.run("cat", "/etc/debian_version").startswith("13.")
    on = join(layout, machine)
    checks.pods_run_on_every_node(on)
    checks.cgroup_driver(machine, systemd=True)
    checks.pods_survive_a_reboot(on, machine)
    checks.no_log_has_a_traceback(machine)

    # This kernel can keep a tmpfs out of swap.
    run_database(on)
    assert "noswap" in checks.inside(on, "db", "grep", " /secret ", "/proc/mounts")

    # Without --purge the volumes stay, and the command says where.
    said = shown(machine, "wherry", "uninstall")
    storage = f"{cluster.STATE}/agent/storage"
    assert storage in said
    assert machine.run("sh", "-c", f"cat {storage}/*/file") == "rows\n"
    assert not traces.snapshot(machine)["processes"]


def test_upgrade_from_a_pre_installer_release_keeps_pods_and_volumes(
    layout: Layout, tmp_path: Path
) -> None:
    # The slow steps of that release's provisioning; on the machine it finds them done.
    provided = f"""
        mkdir {PROJECT}
        tar -xf {bare.WORK}/old.tar -C {PROJECT}
        {PROJECT}/scripts/packages node
        {PROJECT}/scripts/env runtime
        python3 -m compileall -qq {PROJECT}/{{.venv,proto,master,node,overlay}} || true
    """
    old = released.archive(released.SECOND, tmp_path / "old.tar")
    machine = bare.start(layout, NODE, "bookworm", provided, [old])
    cluster.start_master_outside(layout)
    cluster.provision_node(layout, machine, str(OUTSIDE))
    on = Cluster(layout, [machine])
    checks.pods_run_on_every_node(on)
    run_database(on)
    before = checks.instances(on)
    runtime = "systemctl show -p MainPID containerd; find /etc/containerd -type f | xargs sha256sum"
    runtime_before = machine.run("sh", "-c", runtime)

    install(machine)
    machine.run("rm", "-r", PROJECT)

    # The new agent runs, and has taken over the old one's volumes.
    on.kubectl("patch", "secret", "db", "-n", NAMESPACE, "-p", '{"stringData": {"key": "2"}}')
    until(
        lambda: checks.inside(on, "db", "cat", "/secret/key") == "2",
        "the new Secret in the old pod",
        timeout_s=ANSWERS_S,
        interval_s=5,
    )
    volumes = f"/var/lib/kubelet/pods/{before['db'].uid}/volumes"
    backup = machine.run("sh", "-c", f"cat {volumes}/*/pvc-*/file {volumes}/*/data/file")
    assert (
        backup == checks.inside(on, "db", "cat", "/claim/file", "/data/file") == "rows\nscratch\n"
    )
    checks.everybody_answers(on)
    checks.wait_for_pods(on, {})
    assert checks.instances(on) == before
    assert machine.run("sh", "-c", runtime) == runtime_before

    # The new agent tears the old one's volumes down, keeps the claim's data, and starts pods.
    on.kubectl("delete", "pod", "db", "-n", NAMESPACE, timeout_s=PODS_S)
    assert machine.run("sh", "-c", f"cat {cluster.STATE}/agent/storage/*/file") == "rows\n"
    run_database(on)
    checks.no_log_has_a_traceback(machine)


def test_docker_and_the_owners_containerd_are_left_alone(layout: Layout) -> None:
    owner = f"""
        apt-get -qq install --yes --no-install-recommends docker.io
        mkdir -p /etc/docker /etc/containerd/certs.d/registry.example
        echo '{{"insecure-registries": ["{REGISTRY}"]}}' > /etc/docker/daemon.json
        printf 'version = 2\\nroot = "/srv/containerd"\\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\\n' \\
            > /etc/containerd/config.toml
        echo "a key of the owner" > /etc/containerd/certs.d/registry.example/client.key
    """
    machine = bare.start(layout, NODE, "bookworm", owner)
    shown(machine, "docker", "run", "-d", "--name=own", "-p8080:80", f"{REGISTRY}/library/nginx")

    def docker() -> str:
        """Check both directions of the container's network; return all that must stay the same."""
        fetch(layout, f"http://{NODE.address}:8080/")
        machine.run("docker", "exec", "own", "wget", "-q", "-T60", "-O/dev/null", bare.SERVER)
        same = """
            docker inspect -f '{{.State.Pid}} {{.State.StartedAt}} {{.NetworkSettings.IPAddress}}' own
            systemctl show -p MainPID,UnitFileState docker containerd
            find /etc/docker /etc/containerd -type f | sort | xargs sha256sum
            dpkg --verify docker.io containerd runc
            iptables-save | grep -i 'docker\\|^:FORWARD' | sed 's/ \\[.*//'
        """
        return machine.run("sh", "-ec", same)

    docker_before, before = docker(), traces.snapshot(machine)
    on = join(layout, machine)
    checks.pods_run_on_every_node(on)
    # Docker sets the policy of forwarded packets to DROP; those of pods must still pass.
    on.kubectl("expose", "pod", "web-node", "-n", NAMESPACE, "--port=80", "--type=NodePort")
    port = on.kubectl("get", "svc/web-node", "-n", NAMESPACE, "-ojsonpath={..nodePort}")
    assert fetch(layout, f"http://{NODE.address}:{port}/") == "node\n"
    checks.inside(on, "web-node", "wget", "-q", "-T60", "-O/dev/null", bare.SERVER)
    assert docker() == docker_before

    purge_leaves_no_trace(machine, before)
    assert docker() == docker_before
