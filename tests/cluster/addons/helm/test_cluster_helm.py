"""A release's whole life on three masters, from a chart repository and from an OCI registry.

The chart's pod needs a node with the label `gate-N`. While no node has it helm waits, because of
`wherry.io/helm-wait`, and so the test decides whether an operation is killed, fails or ends.
"""

import json
import socket
import subprocess
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from support.clusters import helm
from support.clusters.lab import Kubectl, running_lab
from support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.needs("docker-registry")]
PROCESSES = ("addon-helm", "controller-manager", "scheduler", "apiserver", "store")
NAMES = ("from-repo", "from-oci")
POD = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      nodeSelector: {"gate-{{ .Values.gate }}": open}
      containers: [{name: app, image: nginx}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"""
HOOK = """\
apiVersion: v1
kind: ConfigMap
metadata: {name: installed, annotations: {helm.sh/hook: post-install}}
"""


def chart(version, **fields):
    widget = {"apiVersion": "a.test/v1", "kind": "Widget", "metadata": {"name": "w"}, **fields}
    files = {
        "crds/widget.yaml": helm.definition("Widget", *fields),
        "templates/widget.yaml": json.dumps(widget, indent=1),
        "templates/pod.yaml": POD,
        "templates/claims.yaml": helm.CLAIM,
        "templates/hook.yaml": HOOK,
    }
    return helm.archive(files, version)


CHARTS = {"1.0.0": chart("1.0.0", size="s"), "2.0.0": chart("2.0.0", size="m", colour="red")}


class Story:
    """Two releases, each in the namespace of its name, which go through every step together."""

    def __init__(self, lab):
        self.lab = lab
        self.sources = {}
        self.kubectl = Kubectl(helm.program("kubectl"), lab.kubeconfig, "kube-system")

    def inside(self, name):
        return replace(self.kubectl, namespace=name)

    def own_address(self):
        """Return this machine's address in the lab's network."""
        server = self.kubectl("config", "view", "-ojsonpath={.clusters[0].cluster.server}")
        with socket.socket(type=socket.SOCK_DGRAM) as route:
            route.connect((urlsplit(server).hostname, 6443))
            return route.getsockname()[0]

    def want(self, version, gate, claims=("data",), **more):
        for name, source in self.sources.items():
            spec = {"version": version, "values": {"gate": gate, "claims": claims}, **more}
            target = {"targetNamespace": name, "createNamespace": True}
            helm.apply(self.kubectl, name, wait="true", **target, **source, **spec)

    def open(self, gate):
        self.kubectl("label", "nodes", "--all", f"gate-{gate}=open")

    def wait_for(self, reason, part=""):
        return [helm.wait_for(self.kubectl, name, reason, part) for name in NAMES]

    def gates(self):
        path = "-ojsonpath={.spec.template.spec.nodeSelector}"
        return {self.inside(name).printed("get", "deployment", "app", path) for name in NAMES}

    def has_gate(self, gate):
        return self.gates() == {f'{{"gate-{gate}":"open"}}'}

    def history(self):
        """Return the statuses of the revisions as the real helm reads them; both must agree."""
        found = set()
        for name in NAMES:
            command = [helm.program("helm"), "--kubeconfig", self.kubectl.kubeconfig, "-n", name]
            text = subprocess.check_output([*command, "history", name, "-ojson"])
            found.add(tuple(each["status"] for each in json.loads(text)))
        (statuses,) = found
        return list(statuses)

    def claims(self):
        items = self.kubectl.json("pvc", "--all-namespaces")["items"]
        alive = (i["metadata"] for i in items if "deletionTimestamp" not in i["metadata"])
        return {(meta["namespace"], meta["name"], meta["uid"]) for meta in alive}

    def kill_leader(self):
        """Kill every process of the master that runs helm, and see that helm dies with them."""
        holder = self.kubectl.json("lease", "addon-helm")["spec"]["holderIdentity"]
        pid = holder.rpartition("_")[2]
        rows = [line.split() for line in self.lab("status").splitlines()]
        (master,) = (row[0] for row in rows if pid in row)
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        assert len(children) == len(NAMES)
        for process in PROCESSES:
            self.lab("kill", master, process)
        until(lambda: not any(Path(f"/proc/{c}/exe").exists() for c in children), "helm's end")
        return master

    def revive(self, master):
        for process in reversed(PROCESSES):
            self.lab("start", master, process)

    def survives_kill(self, gate, reason, revision):
        until(lambda: self.has_gate(gate), "the chart's objects")
        assert self.history()[-1].startswith("pending-")
        claims = self.claims()
        master = self.kill_leader()
        self.wait_for(reason, f"revision {revision}")
        self.open(gate)
        self.wait_for("Deployed")
        assert claims <= self.claims()
        self.revive(master)


def volumes(kubectl):
    """Give each claim a volume: helm waits until it is bound."""
    for number in range(6):
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Mi"},
            "storageClassName": "manual",
            "hostPath": {"path": f"/data/{number}"},
        }
        body = {"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec}
        kubectl("create", "-f-", stdin=json.dumps({**body, "metadata": {"name": f"v{number}"}}))


def test_helm_release_lifecycle_loses_no_pvc_and_never_gets_stuck(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(helm.program("helm").parent), prepend=":")
    flags = ("--masters=3", "--nodes=1", "--runtime=hollow", "--no-demo", "--enable=helm")
    with running_lab(*flags) as (lab, _):
        story = Story(lab)
        address = story.own_address()
        with helm.repository(address, CHARTS) as url, helm.registry(address, tmp_path) as registry:
            for data in CHARTS.values():
                registry.push(data)
            story.sources = {
                "from-repo": {"repo": url, "chart": "app"},
                "from-oci": {"chart": f"oci://{registry.host}/charts/app", "plainHTTP": True},
            }
            try:
                live(story)
            finally:  # shown with a failure
                print(story.kubectl.printed("get", "nodes,leases,pvc,all,events", "-A"))
                print(lab.attempt("status").stdout)


def live(story):
    kubectl = story.kubectl
    until(lambda: kubectl.printed("get", "clusterrolebinding", "wherry:helm:kube-system"), "helm")
    volumes(kubectl)

    # The master dies in the installation. The next one installs again, so the hook runs.
    story.want("1.0.0", 1)
    story.survives_kill(1, "Installing", 2)
    assert story.history() == ["failed", "deployed"]
    assert all(story.inside(name)("get", "configmap", "installed") for name in NAMES)
    claims = story.claims()
    assert len(claims) == len(NAMES)

    # The new Widget has a field that only the new definition knows.
    story.want("2.0.0", 1)
    kubectl("wait", "--for=condition=Ready", "helmchart", *NAMES, "--timeout=240s")
    assert [story.inside(name).json("widget", "w")["colour"] for name in NAMES] == ["red"] * 2

    # A failing upgrade is rolled back. It has dropped one claim and added another; both stay.
    story.want("2.0.0", 2, claims=["other"], timeout="15s", backOffLimit=0)
    story.wait_for("UpgradeFailed", "the earlier version runs as revision 5")
    assert story.history() == ["failed", "superseded", "superseded", "failed", "deployed"]
    assert story.has_gate(1)
    assert claims < story.claims()
    claims = story.claims()

    # The master dies in an upgrade.
    story.want("2.0.0", 3)
    story.survives_kill(3, "Upgrading", 7)
    assert story.history()[4:] == ["superseded", "failed", "deployed"]

    kubectl("delete", "helmchart", *NAMES)
    for name in NAMES:
        assert not story.inside(name)("get", "deployments,widgets,secrets", "-oname")
    assert story.claims() == claims

    # A new installation takes its claim back.
    story.want("2.0.0", 3)
    story.wait_for("Deployed")
    assert story.claims() == claims
