"""Alerts on three masters, with their default times and real HTTP and SMTP servers."""

import json
import os
import re
import shutil
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from support.alert_receivers import http_receiver, smtp_receiver
from support.clusters import helm
from support.clusters.lab import Kubectl, running_lab
from support.waiting import until

pytestmark = pytest.mark.release
PROCESSES = ("store", "apiserver", "scheduler", "controller-manager", "addon-alerts")
MASTERS = ("master-1", "master-2", "master-3")
CHURN_S = float(os.environ.get("WHERRY_CHURN_SECONDS", 480))
"""Four times as long as a cause must last. The first drain is in the fourth minute."""
PATIENCE_S = 900


class Alerting:
    def __init__(self, stack, directory, *flags):
        self.lab, _ = stack.enter_context(
            running_lab("--masters=3", "--no-demo", "--enable=alerts", *flags)
        )
        self.data = Path("/var/lib/wherry") / self.lab.name
        server = re.search(r"https://([\d.]+)", Path(self.lab.kubeconfig).read_text())[1]
        here = subprocess.check_output(["ip", "-j", "route", "get", server], text=True)
        address = json.loads(here)[0]["prefsrc"]
        self.web = stack.enter_context(http_receiver(address))
        self.mail = stack.enter_context(smtp_receiver(address))
        self.kubectl = Kubectl(helm.program("kubectl"), self.lab.kubeconfig, "default")
        urls = directory / "urls"
        urls.write_text(f"{self.web.url}\n{self.mail.url}\n")
        self.kubectl(
            *("-n", "kube-system", "create", "secret", "generic", "wherry-alerts"),
            *(f"--from-file=urls={urls}", f"--from-literal=heartbeat={self.web.heartbeat}"),
            "--from-literal=logs=true",
        )
        until(lambda: self.web.heartbeats, "a heartbeat")
        stack.callback(lambda: print(*(f"{a}\n{b}\n" for a, b in self.web.messages), sep="\n"))

    def leader(self):
        lease = self.kubectl.json("-n", "kube-system", "lease", "addon-alerts")
        return lease["spec"]["holderIdentity"].rpartition("_")[0]

    def kill_the_leader(self):
        """Kill the whole master, and start it again when another leads."""
        holder = self.leader()
        victim = next(master for master in MASTERS if master in holder)
        for process in reversed(PROCESSES):
            self.lab("kill", victim, process)
        query = (
            "get",
            "-n",
            "kube-system",
            "lease",
            "addon-alerts",
            "-ojsonpath={.spec.holderIdentity}",
        )
        until(lambda: victim not in (self.kubectl.printed(*query) or victim), "another leader")
        for process in PROCESSES:
            self.lab("start", victim, process)

    def apply(self, *objects):
        listed = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(listed))

    def wait_for(self, titles):
        for receiver in (self.web, self.mail):
            until(
                lambda r=receiver: set(r.titles()) >= set(titles), str(titles), timeout_s=PATIENCE_S
            )

    def assert_no_traceback(self):
        logs = (self.data / "log").glob("*addon-alerts.log")
        assert [log.name for log in logs if "Traceback" in log.read_text()] == []


def pod(name, script, node="", **container):
    main = {"name": "main", "image": "busybox", "command": ["sh", "-c", script], **container}
    spec = {"containers": [main], "terminationGracePeriodSeconds": 2}
    spec |= {"nodeSelector": {"kubernetes.io/hostname": node}} if node else {}
    return {"metadata": {"labels": {"app": name}}, "spec": spec}


def workload(kind, name, template, **spec):
    spec |= {"selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def cron_job(name, script, node=""):
    template = pod(name, script, node)
    template["spec"]["restartPolicy"] = "Never"
    job = {"spec": {"backoffLimit": 0, "template": template}}
    spec = {"schedule": "* * * * *", "jobTemplate": job}
    return {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name}, "spec": spec}


def server(name, node="", replicas=2):
    probe = {"tcpSocket": {"port": 80}}
    template = pod(name, "sleep 2; exec httpd -f -p 80", node, readinessProbe=probe)
    spec = {"selector": {"app": name}, "ports": [{"port": 80}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}
    return workload("Deployment", name, template, replicas=replicas), service


def fill(directory):
    free = shutil.disk_usage(directory).free
    subprocess.run(["fallocate", "-l", str(free - (8 << 20)), directory / "ballast"], check=True)


def test_each_fault_alerts_and_resolves_once_despite_leader_failover(tmp_path):
    with ExitStack() as stack:
        flags = ("--node-disk=512", "--agent-arg=--eviction-pressure-transition-period=30s")
        cluster = Alerting(stack, tmp_path, "--nodes=3", *flags)
        lab = cluster.lab
        kubectl = cluster.kubectl
        kubectl("create", "secret", "generic", "db", "--from-literal=password=hunter2")
        cluster.apply(*server("pinned", "node-2"))
        kubectl("rollout", "status", "deployment/pinned")

        crashing = pod(
            "shop",
            'echo "cannot log in with $password"; exit 1',
            "node-1",
            envFrom=[{"secretRef": {"name": "db"}}],
        )
        cluster.apply(
            workload("Deployment", "shop", crashing, replicas=3),
            cron_job("report", "exit 1", "node-1"),
        )
        lab("cut", "node-2")
        disk = cluster.data / "node-3"
        fill(disk)
        cluster.kill_the_leader()
        causes = [
            "node/node-2",
            "node/node-3",
            "default: deployment/shop",
            "default: cronjob/report",
        ]
        broken = [f"Broken: {each}" for each in causes]
        cluster.wait_for(broken)
        assert "cannot log in with (hidden)" in cluster.web.body("deployment/shop")

        cluster.kill_the_leader()
        pods = (
            "get",
            "pods",
            "-l",
            "app=pinned",
            "--field-selector=status.phase=Pending",
            "-oname",
        )
        until(
            lambda: kubectl.printed(*pods), "the eviction from the lost node", timeout_s=PATIENCE_S
        )
        calls = cluster.web.heartbeats
        until(lambda: cluster.web.heartbeats > calls + 2, "two minutes more", timeout_s=PATIENCE_S)

        lab("heal", "node-2")
        (disk / "ballast").unlink()
        cluster.apply(
            workload("Deployment", "shop", pod("shop", "exec sleep 9999", "node-1"), replicas=3),
            cron_job("report", "true", "node-1"),
        )
        resolved = [f"Resolved: {each}" for each in causes]
        cluster.wait_for(resolved)
        assert (
            Counter(cluster.web.titles())
            == Counter(cluster.mail.titles())
            == Counter(broken + resolved)
        )
        cluster.assert_no_traceback()


def test_rollouts_jobs_and_drains_fire_no_alert(tmp_path):
    with ExitStack() as stack:
        cluster = Alerting(stack, tmp_path, "--nodes=2")
        kubectl = cluster.kubectl
        idle = "exec sleep 9999"
        budget = {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}
        cluster.apply(
            *server("web", replicas=3),
            workload("StatefulSet", "db", pod("db", idle), serviceName="db", replicas=2),
            workload("DaemonSet", "agent", pod("agent", idle)),
            cron_job("tick", "sleep 5"),
            {
                "apiVersion": "policy/v1",
                "kind": "PodDisruptionBudget",
                "metadata": {"name": "web"},
                "spec": budget,
            },
        )
        end_s = time.perf_counter() + CHURN_S
        for turn in count():
            calls = cluster.web.heartbeats
            for name in ("deployment/web", "statefulset/db", "daemonset/agent"):
                kubectl("rollout", "status", name)
                kubectl("rollout", "restart", name)
            kubectl("create", "job", f"once-{turn}", "--image=busybox", "--", "sleep", "20")
            kubectl("wait", f"job/once-{turn}", "--for=condition=Complete", "--timeout=240s")
            if turn % 10 == 3:
                node = f"node-{turn // 10 % 2 + 1}"
                kubectl("patch", "cronjob/tick", "-p", '{"spec": {"suspend": true}}')
                until(
                    lambda: not kubectl.json("cronjob/tick")["status"].get("active"),
                    "the Job's end",
                )
                kubectl("drain", node, "--ignore-daemonsets")
                kubectl("patch", "cronjob/tick", "-p", '{"spec": {"suspend": false}}')
                calls = cluster.web.heartbeats
                until(
                    lambda c=calls: cluster.web.heartbeats > c + 2,
                    "maintenance",
                    timeout_s=PATIENCE_S,
                )
                kubectl("uncordon", node)
            until(lambda c=calls: cluster.web.heartbeats > c, "a heartbeat", timeout_s=PATIENCE_S)
            if turn >= 3 and time.perf_counter() > end_s:
                break
        print(f"{turn + 1} rounds, {cluster.web.heartbeats} heartbeats")
        assert cluster.web.messages == cluster.mail.messages == []
        assert cluster.web.heartbeats > CHURN_S / 90
        cluster.assert_no_traceback()
