"""Steps of the tests that install Wherry from the wheel on a new virtual machine."""

import json
import re

from lablib.shell import in_netns, run
from lablib.waiting import until
from vmlib import bare, checks, cluster, traces
from vmlib.checks import NAMESPACE, PODS_S, Cluster
from vmlib.layout import OUTSIDE, REGISTRY, Layout, nodes
from vmlib.machine import PROVISION_S, Machine

[NODE] = nodes(1)
TIMEOUT = ("--timeout", str(cluster.READY_S))
MIRROR = ("--registry-mirror", REGISTRY)
TOKEN = f"{bare.HOME}/join.token"


def run_and_print(machine: Machine, *command: str) -> str:
    """Run a long command, and print what it printed."""
    done = machine.attempt(*command, timeout_s=PROVISION_S)
    print(f"$ {' '.join(command)}\n{done.stdout}{done.stderr}")
    assert done.returncode == 0, f"exit code {done.returncode}"
    return done.stdout + done.stderr


def install(machine: Machine, *flags: str) -> None:
    """Install, and delete the wheel and its environment: the machine must not need them."""
    run_and_print(machine, bare.INSTALLER, "install", *TIMEOUT, *flags)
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
    output = run_and_print(machine, "wherry", "uninstall", "--purge", "--yes")
    after = traces.snapshot(machine)
    new = traces.new_packages(before, after)
    dependencies = set(machine.run("apt-mark", "showauto").split())
    unnamed = new - dependencies - set(re.split(r"[\s,]+", output))
    assert not unnamed, f"packages that stay without being named: {sorted(unnamed)}"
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
