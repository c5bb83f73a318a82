"""The metrics that docs/metrics.md recommends are reachable from a pod, by authenticated ports."""

import json
import re
from urllib.parse import quote

import pytest

from lablib.kubectl import debian_build
from lablib.programs import installed
from support import ROOT
from support.clusters.lab import Kubectl, Lab, running_lab
from support.programs import missing
from support.waiting import until

PAGE = (ROOT / "docs/metrics.md").read_text()


def test_the_api_server_and_the_agent_serve_the_metrics_of_their_machines(lab: Lab) -> None:
    get = Kubectl(debian_build(), lab.kubeconfig, "default")

    def of_masters() -> str:  # only the leading scheduler counts pending pods
        masters = [
            each["addresses"][0] for each in get.json("endpointslice/kubernetes")["endpoints"]
        ]
        return "".join(
            get(f"--server=https://{each}:6443", "get", "--raw", "/metrics") for each in masters
        )

    for line in ("etcd_server_has_leader 1", "scheduler_pending_pods", "wherry_store_refusing"):
        until(lambda line=line: f"\n{line}" in of_masters(), line)
    node = "/api/v1/nodes/node-1/proxy/metrics"
    for line in ("coredns_cache_entries", 'wherry_process_ready{process="proxy"} 1', "kubelet_"):
        until(lambda line=line: f"\n{line}" in get("get", "--raw", node), line)
    assert "\nkubernetes_healthcheck" in get("get", "--raw", f"{node}/slis")


@pytest.mark.release
def test_documented_prometheus_scrape_configuration_works() -> None:
    program = installed("prometheus", "prometheus")
    if not program.exists():
        missing("prometheus", "run scripts/programs --release")
    rights, config = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
    script = 'printf %s "$0" > /tmp/c.yml; cd /tmp; exec /prometheus --config.file=c.yml'
    container = {
        "name": "prometheus",
        "image": "busybox",
        "command": ["sh", "-c", script, f"global: {{scrape_interval: 5s}}\n{config}"],
        "volumeMounts": [{"name": "program", "mountPath": "/prometheus"}],
    }
    volumes = [{"name": "program", "hostPath": {"path": str(program)}}]
    spec = {"serviceAccountName": "prometheus", "containers": [container], "volumes": volumes}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "prometheus"}, "spec": spec}

    with running_lab("--masters", "3", "--nodes", "2", "--enable", "alerts") as (lab, _):
        kubectl = Kubectl(debian_build(), lab.kubeconfig, "monitoring")
        kubectl("create", "namespace", "monitoring")
        kubectl("apply", "-f", "-", stdin=rights)
        kubectl("create", "-f", "-", stdin=json.dumps(pod))
        kubectl("run", "broken", "--image=no-such-image")
        placed = until(lambda: "podIP" in (p := kubectl.json("pod/prometheus"))["status"] and p)

        def values(query: str) -> list[float]:
            url = f"http://{placed['status']['podIP']}:9090/api/v1/query?query={quote(query)}"
            said = lab.attempt("exec", "node-1", "--", "curl", "-s", "--noproxy", "*", url).stdout
            return (
                [float(each["value"][1]) for each in json.loads(said)["data"]["result"]]
                if said
                else []
            )

        until(lambda: values("up") == [1] * 7, "three masters, and two pages of two nodes")
        alerts = PAGE.partition("## What to alert on")[2]
        for name in {*re.findall(r"^\| `([a-z_]+)", alerts, re.MULTILINE), "coredns_cache_entries"}:
            until(lambda name=name: values(name), name)
        for name in ("container_memory_working_set_bytes", "wherry_controller_passes_total"):
            until(lambda name=name: values(name), name)

        for master in ("master-2", "master-3"):
            lab("kill", master, "store")
        until(lambda: values("etcd_server_has_leader") == [0], "the lost quorum")
        until(lambda: values('wherry_process_ready{process="store"}') == [0] * 3, "the dead stores")
