"""A dead host leaves every Service within seconds, also if it was the only master."""

import json
import sys

import pytest

from support import ROOT
from support.clusters.lab import CONTRACT_PAUSE_S, Lab, call, running_lab
from support.clusters.peers import left_out_metric, overlay_page
from support.pauses import attempts
from support.waiting import until

AS_VAGRANT = ("--masters=1", "--nodes=1", "--masters-run-pods")
THREE_MASTERS = ("--masters=3", "--nodes=2")
NFTABLES = "--proxy-mode=nftables"


def kill_host(lab):
    for attempt in attempts(pause_s=CONTRACT_PAUSE_S):
        lab.holds_the_contract(attempt, "kill_host", "--seconds=10")


@pytest.fixture(scope="module")
def two_hosts():
    with running_lab(*AS_VAGRANT, "--enable=ingress", "--no-demo") as (lab, _):
        yield lab


def test_connections_avoid_the_host_of_the_only_master(two_hosts: Lab):
    kill_host(two_hosts)


@pytest.mark.parametrize("page", ["README.md", "docs/dead-hosts.md"])
def test_pages_show_the_lab_and_the_experiment_of_this_file(page):
    text = (ROOT / page).read_text()
    assert f"scripts/lab up --name two {' '.join(AS_VAGRANT).replace('=', ' ')}" in text
    assert "scripts/chaos/kill_host --name two\n" in text


def test_silent_peer_is_named_until_it_answers(two_hosts: Lab):
    lab = two_hosts
    flags = (f"--kubeconfig={lab.kubeconfig}",)

    def why():
        return call([sys.executable, "-m", "wherry.cli", "why", "node/node-1", *flags]).stdout

    until(lambda: left_out_metric(lab, "master-1") == {"node-1": False})
    lab("cut", "node-1")
    try:
        until(lambda: "has stopped answering master-1" in why())
        problems = json.loads(overlay_page(lab, "master-1", "/problems"))
        assert problems["peers"].startswith("node-1 stopped answering this node")
        scraped = lab("kubectl", "--", "get", "--raw", "/api/v1/nodes/master-1/proxy/metrics")
        assert 'wherry_peer_left_out{peer="node-1",subnet="10.244.' in scraped
        assert left_out_metric(lab, "master-1") == {"node-1": True}
    finally:
        lab("heal", "node-1")
    until(lambda: "is ready and schedulable" in why())
    assert json.loads(overlay_page(lab, "master-1", "/problems")) == {}


@pytest.mark.release
@pytest.mark.parametrize(
    "shape",
    [(*AS_VAGRANT, NFTABLES), THREE_MASTERS, (*THREE_MASTERS, NFTABLES)],
    ids=["only master, nftables", "node, iptables", "node, nftables"],
)
def test_connections_avoid_a_dead_host_in_other_labs(shape):
    with running_lab(*shape, "--enable=ingress", "--no-demo") as (lab, _):
        kill_host(lab)
