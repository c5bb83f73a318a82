"""With 10,000 running pods: what alerts add to an idle master, and Home beside
`kubectl get pods -A`.

The master is measured with the add-on's process running and with it suspended. A quiet cluster of
this size is explained only every 15 minutes, so one explanation is measured apart and added.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from statistics import median

from _report import Report, cpu_s, rss_mb

from support.clients.kubectl_session import NEWEST, program
from support.dashboard import chromium, dashboard, go, tab
from support.ports import claim_row
from wherry.alerts.scanner import IDLE_FACTOR, IDLE_S, MAX_PAUSE_S
from wherry.machine import lock
from wherry.machine.process_plan import PORTS
from wherry.testing.client import Client

MASTER = ("store", "apiserver", "scheduler", "controller-manager")
REPLICAS = 100


def fill(client: Client, pods: int) -> None:
    for number in range(pods // REPLICAS):
        labels = {"app": f"app-{number}"}
        pod = {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "app", "image": "app:1"}]},
        }
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": pod}
        client.apply(
            {
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": {"name": labels["app"]},
                "spec": spec,
            }
        )
    for number in range(pods // REPLICAS):
        client.wait(
            f"deployment/app-{number}",
            lambda d: d["status"].get("readyReplicas") == REPLICAS,
            timeout=1800,
        )


def pids_of(directory: Path) -> dict[str, int]:
    """Return the processes of `wherry up`, by who listens on their health ports."""
    holder = lock.current_holder(directory)
    pids = {}
    for name, port in holder.health_ports.items() if holder else ():
        listed = subprocess.check_output(["ss", "-Hltnp", f"sport = {port}"], text=True)
        pids[name] = int(listed.partition("pid=")[2].partition(",")[0])
    return pids


def used_s(pids: Iterable[int], seconds: float) -> float:
    pids = list(pids)
    before = sum(map(cpu_s, pids))
    time.sleep(seconds)
    return sum(map(cpu_s, pids)) - before


def wait_until_quiet(pid: int) -> None:
    while used_s([pid], 3) > 0.1:
        pass


def measure_home(report: Report, kubeconfig: Path) -> None:
    get = [str(program(NEWEST)), "--kubeconfig", str(kubeconfig), "get", "pods", "-A"]
    theirs = []
    ours = []
    with (
        dashboard(kubeconfig) as served,
        chromium() as browser,
        tab(browser, served, "/kinds") as page,
    ):
        for _ in range(5):
            go(page, "/kinds")
            began = time.perf_counter()
            subprocess.check_output(get)
            between = time.perf_counter()
            go(page, "/?ns=*")
            page.wait_for_selector(".w-node")
            theirs.append(between - began)
            ours.append(time.perf_counter() - between)
    report.add("kubectl get pods -A", median(theirs), "s")
    report.add("Home", median(ours), "s")
    report.add("Home / kubectl", median(ours) / median(theirs), "x", "<= 1.2")


def measure_alerts(report: Report, client: Client, pids: dict[str, int], seconds: float) -> None:
    alerts = pids["addon-alerts"]
    master = [pids[name] for name in MASTER]
    os.kill(alerts, signal.SIGSTOP)
    try:
        without = used_s(master, seconds) / seconds
    finally:
        os.kill(alerts, signal.SIGCONT)
    # It has lost its Lease, and lists everything again.
    time.sleep(10)
    wait_until_quiet(alerts)
    with_alerts = used_s([*master, alerts], seconds) / seconds
    before = cpu_s(alerts)
    client.patch("deployment/app-0", {"metadata": {"labels": {"changed": "yes"}}})
    time.sleep(2)
    wait_until_quiet(alerts)
    look_s = cpu_s(alerts) - before
    with_alerts += look_s / min(MAX_PAUSE_S, max(IDLE_S, IDLE_FACTOR * look_s))
    report.add("idle master", 100 * without, "% of a core")
    report.add("idle master with alerts", 100 * with_alerts, "% of a core")
    report.add("one explanation of the cluster", look_s, "s of CPU")
    report.add("memory of the add-on", rss_mb(alerts), "MB")
    report.add("what alerts add", with_alerts / without - 1, "x", "<= 0.1")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--pods", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=60, help="of each idle measurement")
    options = parser.parse_args()
    report = Report("alerts")
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch) / "data"
        command = [sys.executable, "-m", "wherry.cli", "up", "--runtime=hollow", "--enable=alerts"]
        command += [f"--nodes={options.pods // REPLICAS}", f"--data-dir={directory}"]
        command += [f"--ports-from={claim_row(len(PORTS) + 1)}"]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as up:
            try:
                if not any("the cluster is ready" in line for line in up.stdout or ()):
                    raise SystemExit("wherry up has failed")
                kubeconfig = directory / "admin.kubeconfig"
                pids = pids_of(directory)
                with Client(kubeconfig) as client:
                    fill(client, options.pods)
                    measure_home(report, kubeconfig)
                    measure_alerts(report, client, pids, options.seconds)
            finally:
                up.terminate()
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
