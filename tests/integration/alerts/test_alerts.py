"""`--enable alerts` on hollow nodes, with real HTTP and SMTP servers."""

import json
import os
import re
import signal
import subprocess
import sys
from urllib.request import urlopen

import pytest

from support import forks
from support.alert_receivers import http_receiver, smtp_receiver
from support.clusters.hollow import hollow_cluster
from support.clusters.kit import deployment, named
from support.waiting import until
from wherry.machine import lock
from wherry.testing.client import Client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with hollow_cluster(tmp_path_factory.mktemp("up"), "--enable", "alerts") as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    with Client(cluster.kubeconfig) as client:
        client.wait("clusterrolebinding/wherry:alerts", timeout=180)
        yield client


@pytest.fixture
def web():
    with http_receiver() as receiver:
        yield receiver


def configure(client, *urls, **more):
    if client.get("secrets", namespace="kube-system", labels="owner=test"):
        client.delete("secret/wherry-alerts", namespace="kube-system")
    secret = named(
        "Secret", "wherry-alerts", stringData={"urls": "\r\n".join(urls), "for": "2s", **more}
    )
    secret["metadata"]["labels"] = {"owner": "test"}
    client.apply(secret, namespace="kube-system")


def wherry(*arguments):
    command = [sys.executable, "-m", "wherry.cli", *map(str, arguments)]
    done = forks.run(command, timeout=240)
    return done.returncode, done.stdout + done.stderr


def health(cluster, path):
    port = lock.current_holder(cluster.directory).health_ports["addon-alerts"]
    with urlopen(f"http://127.0.0.1:{port}{path}", timeout=60) as answer:
        return answer.read().decode()


def kill_the_process(cluster):
    lease = cluster.ask("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/addon-alerts")
    os.kill(int(lease[1]["spec"]["holderIdentity"].rpartition("_")[2]), signal.SIGTERM)


def test_alerts_test_command_reports_the_result_per_destination(cluster, client, web):
    test = ("alerts", "test", "--kubeconfig", cluster.kubeconfig)
    with smtp_receiver() as mail, http_receiver() as away:
        away.away = True
        secret_url = away.url.replace("//", "//me:hunter2@")
        configure(
            client, web.url, mail.url, secret_url, "nonsense", heartbeat=web.heartbeat, lgos="1"
        )
        code, said = wherry(*test)
        assert said.splitlines()[:2] == [
            "destination 1 (json): accepted",
            "destination 2 (mailto): accepted",
        ]
        assert "destination 3 (json): failed: " in said
        assert "destination 4: failed: Apprise cannot read the URL" in said
        assert "heartbeat: accepted" in said
        assert "the key 'lgos' is unknown" in said
        assert code == 1
        assert web.titles("Test") == mail.titles("Test") == ["Test: Wherry's alerts"]
        code, status = wherry("status", "--data-dir", cluster.directory)
        assert "destination 3 (json)" in status
        assert "hunter2" not in said + status + cluster.logs()["addon-alerts.log"]
    configure(client, web.url, heartbeat=web.heartbeat)
    assert wherry(*test) == (0, "destination 1 (json): accepted\nheartbeat: accepted\n")
    assert json.loads(health(cluster, "/problems")) == {}
    calls = web.heartbeats
    until(lambda: web.heartbeats > calls, "the next heartbeat")


def test_alert_fires_once_and_resolves_once_across_a_restart(cluster, client, web):
    configure(client, web.url, **{"cluster": "home", "ignore-namespaces": "a, kube-public"})
    crashing = deployment("shop")
    crashing["spec"]["template"]["metadata"]["annotations"] = {"wherry.io/hollow-exit-code": "3"}
    client.apply(crashing, namespace="kube-public")
    client.apply(crashing)
    body = until(lambda: web.body("Broken: default: deployment/shop"), "the message")
    assert "What helps: " in body
    metric = (
        'wherry_broken{namespace="default",object="deployment/shop",reason="ContainerExited"} 1'
    )
    assert metric in health(cluster, "/metrics")
    kill_the_process(cluster)
    assert wherry("alerts", "test", "--kubeconfig", cluster.kubeconfig)[0] == 0
    client.delete("deployment/shop")
    until(lambda: web.titles("Resolved"), "the all-clear")
    assert web.titles("shop") == [
        "(home) Broken: default: deployment/shop",
        "(home) Resolved: default: deployment/shop",
    ]
    assert "wherry_broken{" not in health(cluster, "/metrics")


@pytest.mark.release
def test_alerts_of_pods_on_a_lost_node_are_not_resolved(tmp_path, web):
    grace = "--kube-controller-manager-arg=node-monitor-grace-period=20s"
    with (
        hollow_cluster(tmp_path, "--enable=alerts", "--nodes=1", grace) as up,
        Client(up.kubeconfig) as client,
    ):
        configure(client, web.url, heartbeat=web.heartbeat)
        crashing = deployment("shop")
        crashing["spec"]["template"]["metadata"]["annotations"] = {
            "wherry.io/hollow-exit-code": "3"
        }
        client.apply(crashing)
        until(lambda: web.titles("shop"), "the crash loop")
        port = f"sport = {up.ports['agent-health']}"
        agent = int(
            re.search(r"pid=(\d+)", subprocess.check_output(["ss", "-Hltnp", port], text=True))[1]
        )
        os.kill(agent, signal.SIGSTOP)
        try:
            until(lambda: web.titles("Broken: node/"), "the lost node")
            calls = web.heartbeats
            until(lambda: web.heartbeats > calls + 3, "the time of an all-clear")
        finally:
            os.kill(agent, signal.SIGCONT)
        assert web.titles("shop") == ["Broken: default: deployment/shop"]


@pytest.mark.release
def test_a_lost_node_is_reported_beside_500_broken_objects(cluster, client, web):
    configure(client, web.url)
    client.apply(named("Namespace", "crowd"))
    for number in range(500):
        backend = {"service": {"name": f"s{number}", "port": {"number": 80}}}
        body = named(
            "Ingress", f"i{number}", "networking.k8s.io/v1", spec={"defaultBackend": backend}
        )
        path = "/apis/networking.k8s.io/v1/namespaces/crowd/ingresses"
        assert cluster.ask(path, method="POST", body=body)[0] == 201
    until(lambda: len(web.titles("Broken: crowd")) == 10, "the namespace's last message")
    lost = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    assert (
        cluster.ask("/api/v1/nodes", method="POST", body=named("Node", "lost", status=lost))[0]
        == 201
    )
    assert until(lambda: web.body("Broken: node/lost"), "the node").startswith(
        "node/lost is not ready, or cannot be reached"
    )
    assert len(web.titles("crowd")) == 10
