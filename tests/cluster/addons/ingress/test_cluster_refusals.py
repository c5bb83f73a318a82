"""A line that HAProxy refuses, on real containers: only its Ingress closes, and all are told."""

import http.client
import json
import re
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from lablib import state
from lablib.images import ingress, on_demand
from lablib.kubectl import debian_build
from support import ROOT
from support.clusters.lab import Kubectl, call, new_lab_name
from support.clusters.lab_hosts import lab_hosts
from support.waiting import until
from wherry.addons.ingress.foreign_annotations import PREFIX

pytestmark = pytest.mark.release
WHERRY = Path(sys.executable).with_name("wherry")
LAB = new_lab_name()
MASTER = "master-1"
HAPROXY = "daemonset/wherry-ingress"


def patch_pods(kubectl, workload, **spec):
    kubectl("patch", workload, "-p", json.dumps({"spec": {"template": {"spec": spec}}}))
    kubectl("rollout", "status", workload)


def plant(system):
    script = ROOT / "tests/support/network/planted_haproxy.sh"
    system("create", "configmap", "wrapper", f"--from-file=haproxy={script}")
    container = {
        "name": "haproxy",
        "env": [{"name": "PATH", "value": "/wrapper:/usr/local/sbin:/usr/bin:/bin"}],
        "volumeMounts": [{"name": "wrapper", "mountPath": "/wrapper"}],
    }
    volume = {"name": "wrapper", "configMap": {"name": "wrapper", "defaultMode": 0o755}}
    patch_pods(system, HAPROXY, containers=[container], volumes=[volume])


def status_of(address, host, path="/"):
    try:
        with closing(http.client.HTTPConnection(address, timeout=60)) as client:
            client.request("GET", path, headers={"Host": host})
            return client.getresponse().status
    except OSError as error:
        return repr(error)


def statuses_during_rollout(kubectl, workload, address):
    seen = Counter()
    done = threading.Event()

    def keep_asking():
        while not done.wait(0.02):
            seen[status_of(address, "web.test")] += 1

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(keep_asking)
        try:
            old = kubectl("get", "pods", "-o", "name").split()
            kubectl("rollout", "restart", workload)
            kubectl("rollout", "status", workload)
            until(lambda: set(old).isdisjoint(kubectl("get", "pods", "-o", "name").split()))
        finally:
            done.set()
        asking.result()
    print(workload, seen)
    return seen.keys()


def test_refused_line_closes_one_ingress_and_an_old_configuration_is_reported(tmp_path):
    with lab_hosts(LAB, 1) as made:
        on_demand.ensure(state.read(LAB).layout, ingress.RECIPE)
        made.stop(MASTER)
        made.up(
            MASTER,
            "--role=master",
            f"--name={MASTER}",
            f"--address={made.address(MASTER)}",
            "--enable=ingress",
        )
        address = made.address("node-1")
        kubeconfig = str(made.data(MASTER) / "admin.kubeconfig")
        until(lambda: status_of(address, "web.test") == 404)
        admin, system = (Kubectl(debian_build(), kubeconfig, n) for n in ("default", "kube-system"))
        add = [WHERRY, "user", "add", "guest", "--namespace=blog"]
        (tmp_path / "guest").write_text(call(add, env={"KUBECONFIG": kubeconfig}).stdout)
        guest = Kubectl(debian_build(), str(tmp_path / "guest"), "blog")

        def why(user, what):
            said = call([WHERRY, "why", what], env={"KUBECONFIG": user.kubeconfig}).stdout
            return " ".join(said.split())

        def status():
            return made.run(MASTER, "status", f"--data-dir={made.data(MASTER)}").stdout

        plant(system)
        guest("create", "service", "clusterip", "blog", "--tcp=80")
        redirect = f"{PREFIX}temporal-redirect"
        guest(
            "create", "ingress", "open", "--rule=blog.test/*=blog:80", f"--annotation={redirect}=/a"
        )
        guest(
            "create",
            "ingress",
            "bad",
            "--rule=blog.test/admin*=blog:80",
            f"--annotation={redirect}=/planted",
        )
        admin("create", "deployment", "web", "--image=nginx", "--replicas=2")
        probe = {"httpGet": {"port": 80}, "periodSeconds": 1}
        pause = {"preStop": {"sleep": {"seconds": 5}}}
        patch_pods(
            admin,
            "deployment/web",
            containers=[{"name": "nginx", "readinessProbe": probe, "lifecycle": pause}],
        )
        admin("expose", "deployment", "web", "--port=80")
        admin("create", "ingress", "web", "--rule=web.test/*=web:80")
        until(lambda: all(status_of(address, "web.test") == 200 for _ in range(50)))
        assert statuses_during_rollout(admin, "deployment/web", address) == {200}
        assert statuses_during_rollout(system, HAPROXY, address) == {200}
        assert [status_of(address, "blog.test", path) for path in ("/", "/admin")] == [302, 503]
        until(lambda: "HAProxy refuses" in guest("get", "events"))
        until(lambda: "answers 503: HAProxy refuses" in why(guest, "ingress/bad"))
        guest("annotate", "ingress", "bad", "--overwrite", f"{redirect}=/b")
        until(lambda: status_of(address, "blog.test", "/admin") == 302)

        system(
            "create", "configmap", "wherry-ingress", "--from-literal=trustedProxies=203.0.113.99"
        )
        until(lambda: re.search("WARNING +ingress .*old configuration on node-1", status()))
        assert "old configuration on node-1" in why(admin, "ingress/web")
        assert status_of(address, "web.test") == 200
        system("delete", "configmap", "wherry-ingress")
        until(lambda: re.search("ok +ingress .*follows the changes on node-1", status()))
