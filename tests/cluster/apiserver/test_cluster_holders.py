"""The table of docs/security.md, cell by cell: what each holder of a credential gets."""

import base64
import json
import ssl
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from support import ROOT
from support.clusters.lab import call, running_lab
from support.waiting import until
from wherry.client.clock import SystemClock
from wherry.machine.join.new_token import random_token, token_secret
from wherry.pki.certificates import create_key
from wherry.pki.node_subjects import SIGNER, node_subject
from wherry.pki.request import create_request

pytestmark = pytest.mark.release
SHOP = "/api/v1/namespaces/shop"
PAST = f"/history/changes{SHOP}"
REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
SECRET = base64.b64encode(b"of-secret").decode()
ANY_NAME = {"metadata": {"generateName": "x"}}
PODS = """
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop}
spec:
  nodeName: node-1
  containers:
  - name: web
    image: nginx
    env: [{name: A, value: of-variable}]
    envFrom: [secretRef: {name: db}]
---
apiVersion: v1
kind: Pod
metadata: {name: own, namespace: blog}
spec:
  nodeName: node-2
  terminationGracePeriodSeconds: 1
  volumes: [{name: files, emptyDir: {}}]
  containers:
  - name: own
    image: busybox
    command: [sh, -c, "echo kept > /files/note; exec sleep 86399"]
    volumeMounts: [{name: files, mountPath: /files}]
"""


@dataclass
class Holder:
    """Credentials (tokens, or paths of key pairs without the suffix), and a place to send from."""

    credentials: list[str | Path]
    fetch: Callable[[str], bool]


def page_table():
    text = (ROOT / "docs/security.md").read_text().partition("| holder |")[2].partition("\n\n")[0]
    header, _, *rows = ([c.strip() for c in ln.strip("| ").split("|")] for ln in text.splitlines())
    return {name: dict(zip(header, cells, strict=True)) for name, *cells in rows}


class Cluster:
    def __init__(self, lab):
        self.kubeconfig = Path(lab.kubeconfig)
        self.data = self.kubeconfig.parent
        config = yaml.safe_load(self.kubeconfig.read_text())
        self.server = config["clusters"][0]["cluster"]["server"]

    def run(self, *words, stdin=None):
        done = call(words, stdin=stdin, env={"KUBECONFIG": str(self.kubeconfig)})
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def kubectl(self, line, stdin=None):
        return self.run("kubectl", *line.split(), stdin=stdin)

    def wherry(self, line):
        flag = f"--kubeconfig={self.kubeconfig}"
        return self.run(sys.executable, "-m", "wherry.cli", *line.split(), flag)

    def user(self, line):
        return yaml.safe_load(self.wherry(f"user add {line}"))["users"][0]["user"]["token"]

    def ask(self, credential, path, body=None):
        """Return the answer's text; "" for a refusal."""
        tls = ssl.create_default_context(cafile=self.data / "pki/ca.crt")
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(self.server + path, data)  # noqa: S310
        request.add_header("Content-Type", "application/json")
        if isinstance(credential, Path):
            tls.load_cert_chain(f"{credential}.crt", f"{credential}.key")
        elif credential:
            request.add_header("Authorization", f"Bearer {credential}")
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        try:
            with opener.open(request, timeout=60) as answer:
                return answer.read().decode()
        except urllib.error.HTTPError as refusal:
            refusal.close()
            if refusal.code not in (401, 403):
                raise
            return ""

    def becomes_node(self, credential):
        pem = base64.b64encode(create_request(create_key(), node_subject("node-1", ""))).decode()
        spec = {"request": pem, "signerName": SIGNER, "usages": ["client auth"]}
        if not (made := self.ask(credential, REQUESTS, ANY_NAME | {"spec": spec})):
            return False
        path = f"{REQUESTS}/{json.loads(made)['metadata']['name']}"
        until(lambda: '"conditions"' in self.ask(credential, path), "a verdict")
        return '"Approved"' in self.ask(credential, path)

    def row(self, holder, address):
        def finds(text, *paths):
            return any(text in self.ask(c, path) for c in holder.credentials for path in paths)

        pods = (f"{SHOP}/pods", f"{SHOP}/pods/web", "/api/v1/pods", f"{PAST}/pods/web")
        writes = (self.ask(each, f"{SHOP}/configmaps", ANY_NAME) for each in holder.credentials)
        cells = {
            "uses the API": finds("groups", "/apis"),
            "reads the Secret": finds(SECRET, f"{SHOP}/secrets/db"),
            "reads the variable": finds("of-variable", *pods),
            "reads the removed password": finds("of-past", f"{PAST}/configmaps/c"),
            "writes to `shop`": any(writes),
            "becomes `node-1`": any(map(self.becomes_node, holder.credentials)),
            "reaches the pod": holder.fetch(f"http://{address}/"),
        }
        return {column: "yes" if holds else "no" for column, holds in cells.items()}


def fill_shop(cluster):
    """Create what the page describes; return the tokens of the fenced user and of the viewer."""
    cluster.kubectl("create namespace shop")
    cluster.kubectl("-n shop create secret generic db --from-literal=PASSWORD=of-secret")
    cluster.kubectl("-n shop create configmap c --from-literal=PASSWORD=of-past")
    cluster.kubectl('-n shop patch configmap c -p {"data":null}')
    fenced = cluster.user("bob --namespace blog")
    cluster.kubectl("create -f -", stdin=PODS)
    for pod in ("web -n shop", "own -n blog"):
        cluster.kubectl(f"wait --for=condition=Ready --timeout=180s pod/{pod}")
    # The requests of `Cluster.row` can succeed: the administrator's do.
    admin = cluster.data / "pki/admin"
    until(lambda: "of-past" in cluster.ask(admin, f"{PAST}/configmaps/c"), "the history")
    assert SECRET in cluster.ask(admin, f"{SHOP}/secrets/db")
    assert cluster.ask(admin, f"{SHOP}/configmaps", ANY_NAME)
    return fenced, cluster.user("eve --namespace shop --role view")


def is_pod_running():
    return call(["pgrep", "-fx", "sleep 86399"]).returncode == 0


def test_each_holder_gets_what_the_security_page_says():
    with running_lab("--masters", "1", "--nodes", "2", "--no-demo") as (lab, _):
        cluster = Cluster(lab)
        fenced, viewer = fill_shop(cluster)
        addresses = "get pod web -n shop -o jsonpath={.status.podIP},{.status.hostIP}"
        address, node_address = cluster.kubectl(addresses).split(",")
        old = random_token((cluster.data / "pki/ca.crt").read_bytes())
        secret = token_secret(old, "", expires_s=SystemClock().now() - 1)
        cluster.kubectl("create -f -", stdin=json.dumps(secret))

        def from_host(host):
            curl = ("curl", "-fsS", "--noproxy", "*", "-m", "5")
            return lambda url: lab.attempt("exec", host, "--", *curl, url).returncode == 0

        def from_pod(_url):
            script = f"timeout 5 nc {address} 80 -e true && echo yes || echo no"
            words = ("kubectl", "-n", "blog", "exec", "own", "--", "sh", "-c", script)
            return cluster.run(*words).strip() == "yes"

        # The lab's master is no node, so it stands for a machine in the LAN that has set a route.
        lab("exec", "master-1", "--", "ip", "route", "replace", address, "via", node_address)
        lan = from_host("master-1")
        [pki] = cluster.data.glob("**/node-2/pki")
        node = Holder([pki / "agent-node-2", pki / "proxy", pki / "dns"], from_host("node-2"))
        holders = {
            "a copy of an old join token": Holder([old.bearer], lan),
            "a living node": node,
            "a fenced user": Holder([fenced], from_pod),
            "a viewer": Holder([viewer], lan),
            "a machine in the LAN": Holder([""], lan),
        }
        until(lambda: node.fetch(f"http://{address}/"), "the pod answers")
        table = {name: cluster.row(holder, address) for name, holder in holders.items()}
        cluster.kubectl("label namespace blog wherry.io/fenced-")
        until(lambda: from_pod(""), "the same request passes without the fence")

        assert is_pod_running()
        cluster.kubectl("delete node node-2")
        until(lambda: not node.fetch(f"http://{address}/"), "the tunnel closes")
        table["a removed node"] = cluster.row(node, address)
        assert table == page_table()

        until(lambda: not is_pod_running(), "the removed node's pod stops")
        notes = pki.parent.glob("agent/pods/**/files/note")
        assert [note.read_text() for note in notes] == ["kept\n"]
        cluster.wherry("undo node/node-2 --yes")
        until(lambda: node.fetch(f"http://{address}/"), "the node is back")
