"""A node on a slow link, and one whose proxy and DNS are kept from the masters."""

import json
import sys

import pytest

from lablib.waiting import until
from support.clusters.lab import Lab, call

pytestmark = pytest.mark.release


def test_slow_host_is_shown_until_it_is_healed(lab: Lab):
    assert "cannot read --rate" in lab.attempt("slow", "node-1", "--rate=fast").stderr
    assert "not a number" in lab.attempt("slow", "node-1", "--loss=nan").stderr
    printed = lab("slow", "node-1", "--rate", "2mbit", "--delay", "75", "--loss", "1")
    try:
        assert printed == "slowed node-1: 2mbit with a queue of 100 ms, 75 ms delay, 1 % loss\n"
        assert "(host is slow)" in lab("status")
    finally:
        lab("heal", "node-1")
    assert "slow" not in lab("status")


def test_proxy_and_dns_that_cannot_sync_show_on_their_node_and_in_why(lab: Lab):
    def why(target="node/node-1"):
        command = [sys.executable, "-m", "wherry.cli", "why", target]
        return " ".join(call(command, env={"KUBECONFIG": lab.kubeconfig}).stdout.split())

    def condition():
        node = json.loads(lab("kubectl", "--", "get", "node", "node-1", "-o=json"))
        found = (
            each for each in node["status"]["conditions"] if each["type"] == "ServicesOutdated"
        )
        return next(found, {"message": ""})

    rule = ("OUTPUT", "-p", "tcp", "--dport", "6444", "--syn", "-j", "DROP")  # the agent stays
    lab("exec", "node-1", "--", "iptables", "-w", "-I", *rule)
    try:
        for process in ("proxy", "dns"):
            lab("kill", "node-1", process)
            lab("start", "node-1", process)
        until(
            lambda: condition()["message"].count("has not received") == 2,
            "the condition",
            timeout_s=180,
            interval_s=3,
        )
        assert "its pods miss changes of Services: the node's proxy has not received" in why()
        assert "node/node-1 is ready, but its pods miss" in why("service/kubernetes")
    finally:
        lab("exec", "node-1", "--", "iptables", "-w", "-D", *rule)
    until(lambda: condition()["status"] == "False", "its end", timeout_s=180, interval_s=3)
    assert "is ready and schedulable" in why()
