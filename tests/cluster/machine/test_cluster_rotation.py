"""Each rotation on three masters and two nodes under load, killed once in the middle.

The machines are hosts of a lab, with its registry and containerd, but they run `wherry up` and
`wherry join` instead of the lab's single processes.
"""

import base64
import json
from collections.abc import Iterator

import pytest

from lablib import demo
from lablib.chaos import clients
from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, new_lab_name
from support.clusters.lab_hosts import containers, lab_hosts
from support.clusters.master_hosts import Load, Machines
from support.clusters.rotation import (
    accepting,
    bearer,
    code,
    join_token,
    leak,
    listeners,
    rotate,
    rotate_and_kill,
    watching,
)
from support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.needs("kubectl", "etcdctl")]
LAB = new_lab_name()
MASTERS = ("master-1", "master-2", "master-3")
NODES = ("node-1", "node-2")
GRACE = "--grace=30s"
OPERATOR = """
import ssl, time, urllib.request
at, read = "/var/run/secrets/kubernetes.io/serviceaccount/", -99
while True:
    if time.monotonic() - read > 10:
        tls, token = ssl.create_default_context(cafile=at + "ca.crt"), open(at + "token").read()
        read = time.monotonic()
    request = urllib.request.Request("https://10.96.0.1/api", headers={"Authorization": "Bearer " + token})
    try:
        print(urllib.request.urlopen(request, context=tls, timeout=60).status, flush=True)
    except OSError as error:
        print(time.strftime("%X"), error, flush=True)
    time.sleep(0.3)
"""  # noqa: E501
"""A pod that calls the Service `kubernetes`, and reads its files again every ten seconds."""
SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "type": "kubernetes.io/service-account-token",
    "metadata": {"name": "ci", "annotations": {"kubernetes.io/service-account.name": "default"}},
}


@pytest.fixture
def made() -> Iterator[Machines]:
    with lab_hosts(LAB, len(MASTERS)) as five:
        yield five


def start_load(kubectl: Kubectl) -> None:
    kubectl("apply", "-f", str(demo.MANIFEST))
    kubectl("rollout", "status", f"deployment/{demo.SERVICE}", "--timeout=280s", timeout_s=300)
    address = kubectl("get", "service", demo.SERVICE, "-o=jsonpath={.spec.clusterIP}")
    for node in NODES:
        pod = json.loads(clients.manifest(demo.NAMESPACE, node, address))
        operator = {
            "name": "operator",
            "image": "python:3.11",
            "command": ["python3", "-c", OPERATOR],
        }
        pod["spec"]["containers"].append(operator)
        kubectl("apply", "-f", "-", stdin=json.dumps(pod))
    kubectl("wait", "--for=condition=Ready", "pods", "--all", "--timeout=280s", timeout_s=300)


def secret_token(kubectl: Kubectl) -> str:
    return base64.b64decode(kubectl("get", "secret", "ci", "-o=jsonpath={.data.token}")).decode()


def codes(made: Machines, token: str) -> set[str]:
    return {code(made, master, token) for master in MASTERS}


def replace_token(made: Machines) -> None:
    old = [bearer(join_token(made, MASTERS[0])), bearer(made.token(MASTERS[1]))]
    assert [codes(made, token) for token in old] == [{"200"}] * 2
    print(rotate_and_kill(made, MASTERS[0], ["retire", ": done"], "token"))
    print(rotate(made, MASTERS[1], "token"))
    assert [codes(made, token) for token in old] == [{"401"}] * 2
    for master in MASTERS:
        until(
            lambda master=master: codes(made, bearer(join_token(made, master))) == {"200"},
            f"a new join token on {master}",
        )


def replace_key(made: Machines, kubectl: Kubectl) -> None:
    kubectl("apply", "-f", "-", stdin=json.dumps(SECRET))
    mounted = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    old = [
        until(lambda: secret_token(kubectl), "the Secret's token"),
        kubectl("exec", "client-node-1", "-c", "operator", "--", "cat", mounted),
    ]
    agents = [f"https://{made.address(node)}:10250/pods" for node in NODES]
    assert [codes(made, token) for token in old] == [{"200"}] * 2
    print(rotate_and_kill(made, MASTERS[1], ["switch", ": done"], "service-account", GRACE))
    assert {code(made, MASTERS[0], old[1], url) for url in agents} == {"403"}
    print(said := rotate(made, MASTERS[2], "service-account", GRACE))
    assert "tokens in these Secrets: demo/ci" in said
    assert [codes(made, token) for token in old] == [{"401"}] * 2
    assert {code(made, MASTERS[0], old[1], url) for url in agents} == {"401"}
    assert codes(made, secret_token(kubectl)) == {"200"}
    assert len({(made.data(master) / "pki/sa.key").read_bytes() for master in MASTERS}) == 1


def replace_authority(made: Machines) -> None:
    leaked = leak(made, MASTERS[0])
    ports = listeners(made, MASTERS, NODES)
    print(rotate_and_kill(made, MASTERS[2], ["switch", ": done"], "ca", GRACE))
    print(rotate(made, MASTERS[0], "ca", GRACE, "--until=renew"))
    assert accepting(made, MASTERS[0], leaked, ports) == ports
    with watching(made, MASTERS[1], leaked) as watches:
        print(rotate(made, MASTERS[0], "ca", GRACE))
        assert made.kubectl(MASTERS[2], "create", "configmap", "afterwards", "-n", "kube-public")
        assert accepting(made, MASTERS[0], leaked, ports) == []
        assert [file for file in watches if "afterwards" in file.read_text()] == []
    assert accepting(made, MASTERS[0], made.data(MASTERS[2]) / "pki", ports) == ports


def test_rotations_disturb_no_pod_and_end_the_old_credentials(made: Machines) -> None:
    config = made.data(MASTERS[0]) / "admin.kubeconfig"
    kubectl = Kubectl(debian_build(), str(config), demo.NAMESPACE)
    start_load(kubectl)
    before = containers(kubectl)
    writer = Load(made, NODES[0], made.data(MASTERS[0]) / "pki")
    try:
        writer.progress()
        replace_token(made)
        replace_key(made, kubectl)
        replace_authority(made)
        writer.progress()
    finally:
        written = {f"configmap/{name}" for name in writer.stop()}

    assert written <= set(kubectl("get", "configmaps", "-n", "default", "-o=name").split())
    assert containers(kubectl) == before
    assert made.not_ready(MASTERS[1]) == []
    failures = []
    for node in NODES:
        log = kubectl("logs", f"client-{node}", "-c", "client").splitlines()
        seconds = clients.parse(node, log).seconds
        answers = kubectl("logs", f"client-{node}", "-c", "operator").splitlines()
        served = sum(s.http_ok for s in seconds)
        lost = sum(s.http_failed for s in seconds)
        print(
            f"{node}: Service {served} of {served + lost}, API {answers.count('200')} of "
            f"{len(answers)}"
        )
        assert served
        assert "200" in answers
        failures += [second for second in seconds if second.http_failed]
        failures += [answer for answer in answers if answer != "200"]
    print(f"{len(written)} acknowledged writes")
    assert not failures, "\n".join(map(str, failures))
    for name in (*MASTERS, *NODES):
        assert "Traceback" not in made.log(name)
