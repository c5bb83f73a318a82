"""`run_controller`, on the test kit and on kube-apiserver."""

import asyncio
import queue
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from comparelib import servers
from support.clients.client_page import CONTROLLER, check_convergence, running_controller
from support.clusters.kit import cluster as cluster
from support.clusters.kit import deployment, named
from support.clusters.kit import template as template
from support.programs import missing
from support.waiting import DEADLINE_S, until
from wherry.api.errors import ConfigError, UnavailableError
from wherry.client import AsyncClient, Client
from wherry.testing.credentials import Pki

SWEPT = f"""
import sys

def test_budgets(wherry_cluster):
    wherry_cluster.run([sys.executable, "budgets.py"])
    wherry_cluster.apply({deployment("web")})
    wherry_cluster.wait("pdb/web")
    wherry_cluster.delete("deploy/web")
    wherry_cluster.wait("pdb/web", "delete")
    wherry_cluster.apply({deployment("web")})
    wherry_cluster.wait("pdb/web")
"""


def widget(name):
    return named("Widget", name, "example.com/v1")


def grant(cluster, **verbs):
    """Give ann these verbs on these resources."""
    rbac = "rbac.authorization.k8s.io/v1"
    rules = [{"apiGroups": ["*"], "resources": [r], "verbs": v.split()} for r, v in verbs.items()]
    role = {"kind": "Role", "name": "ann"}
    user = {"kind": "User", "name": "ann"}
    cluster.apply(
        named("Role", "ann", rbac, rules=rules),
        named("RoleBinding", "ann", rbac, roleRef=role, subjects=[user]),
    )


def holder(cluster, name="test"):
    return cluster.get(f"lease/{name}")["spec"].get("holderIdentity")


@contextmanager
def running(kubeconfig, reconcile, kind="widgets", **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, Client(kubeconfig, protocol="rest") as client:
        run = pool.submit(client.run_controller, kind, reconcile, name="test", stop=stop, **options)
        yield stop
        stop.set()
        run.result(DEADLINE_S)


def test_the_pages_controller_is_short_converges_and_releases_its_lease(cluster):
    assert len(re.findall(r"(?m)^(?!from ).+", CONTROLLER)) <= 10
    with running_controller(cluster.kubeconfig):
        check_convergence(cluster, "web")
        cluster.patch("pdb/web", {"spec": {"maxUnavailable": 5}})
        cluster.wait("pdb/web", lambda budget: budget["spec"]["maxUnavailable"] == 1)
        cluster.delete("deploy/web", propagation="Foreground")
        cluster.wait("deploy/web", "delete")
        cluster.wait("pdb/web", "delete")
        assert holder(cluster, "budgets")
    assert not holder(cluster, "budgets")


def test_failures_are_retried_and_a_delay_follows_the_kits_clock(cluster, caplog):
    failures = [KeyError("spec"), StopIteration(), SystemExit(1)]
    calls = queue.Queue()

    def reconcile(obj):
        obj.pop("kind")  # each call has a copy
        if failures:
            raise failures.pop()
        calls.put(cluster.now)
        return 900

    cluster.apply(widget("a"))
    with running(cluster.kubeconfig, reconcile):
        first = calls.get(timeout=DEADLINE_S)
        cluster.advance(900)
        assert calls.get(timeout=DEADLINE_S) - first > 880
    assert caplog.text.count("test: default/a failed, retrying") == 3


def test_a_stop_waits_for_the_running_call_before_the_standby_works(cluster):
    order = []
    may_end = threading.Event()

    def slow(_):
        order.append("begun")
        may_end.wait(DEADLINE_S)
        order.append("ended")

    cluster.apply(widget("a"))
    with running(cluster.kubeconfig, slow) as stop:
        until(lambda: order)
        with running(cluster.kubeconfig, lambda _: order.append("standby")):
            cluster.label("widget/a", {"changed": "yes"})
            stop.set()
            before = cluster.get("lease/test")
            cluster.wait(before, lambda lease: lease != before)
            assert holder(cluster) == before["spec"]["holderIdentity"]
            may_end.set()
            until(lambda: "standby" in order)
    assert order == ["begun", "ended", "standby"]


def test_a_function_cannot_write_after_the_lease_is_lost(cluster, caplog):
    outcomes = []
    lost = threading.Event()

    def reconcile(_):
        outcomes.append("begun")
        lost.wait(DEADLINE_S)
        try:
            cluster.apply(named("ConfigMap", "written"))
        except UnavailableError as error:
            outcomes.append(str(error))

    cluster.apply(widget("a"))
    with running(cluster.kubeconfig, reconcile):
        until(lambda: outcomes)
        cluster.patch("lease/test", {"spec": {"holderIdentity": "x", "leaseDurationSeconds": 999}})
        until(lambda: "stopped leading" in caplog.text)
        lost.set()
        until(lambda: "lost its Lease" in outcomes[-1])
        assert not cluster.list("cm/written")
        cluster.delete("lease/test")
        cluster.wait("cm/written")


def test_a_finalizer_works_with_the_pages_rights_and_missing_ones_are_named(cluster, caplog):
    seen = []
    results = [None, 0.01]
    options = {"finalize": lambda _: results.pop() if results else None}
    config = cluster.kubeconfig_for("ann")
    grant(cluster, widgets="list watch get patch")
    cluster.apply(widget("a") | {"metadata": {"name": "a", "finalizers": ["example.com/other"]}})
    with running(config, seen.append, **options):
        until(lambda: 'cannot get resource "leases"' in caplog.text)
        grant(cluster, widgets="list watch get patch", leases="get create update")
        until(lambda: seen)
    cluster.delete("widget/a")
    with running(config, seen.append, **options):
        cluster.wait("widget/a", lambda obj: obj["metadata"]["finalizers"] == ["example.com/other"])
    assert results == []
    assert [len(obj["metadata"]["finalizers"]) for obj in seen] == [2]


def test_an_async_controller_of_a_cluster_scoped_kind_sees_what_it_owns_everywhere(cluster):
    async def main():
        async with (
            AsyncClient(cluster.kubeconfig, protocol="rest") as client,
            asyncio.TaskGroup() as tasks,
        ):

            async def reconcile(obj):
                await client.apply(
                    named("Secret", "s"), owner=obj, namespace=obj["metadata"]["name"]
                )

            options = {"labels": {"kubernetes.io/metadata.name": "kept"}, "leader_election": False}
            run = tasks.create_task(
                client.run_controller("ns", reconcile, name="test", owns=["secrets"], **options)
            )
            await client.delete(await client.wait("secret/s", namespace="kept"))
            await client.wait("secret/s", namespace="kept")
            run.cancel()

    asyncio.run(main())
    assert len(cluster.list("secret/s", all_namespaces=True)) == 1
    assert not cluster.list("leases")


def test_bad_arguments_are_refused_at_once(cluster):
    for message, change in {
        "resource type 'gadgets'": {"owns": ["gadgets"]},
        "name='My Name'": {"name": "My Name"},
        "workers=0": {"workers": 0},
        "needs AsyncClient": {"reconcile": asyncio.sleep},
        "finalizer forever": {"finalize": print, "labels": "a"},
    }.items():
        with pytest.raises(ConfigError, match=message):
            cluster.run_controller("widgets", **{"reconcile": print, "name": "a"} | change)


def test_wait_polls_for_a_user_who_may_only_get(cluster):
    grant(cluster, widgets="get")
    cluster.apply(widget("a"))

    def is_labelled(obj):
        if cluster.forbidden():
            cluster.label(obj, {"a": "b"})
        return obj["metadata"]["labels"]

    cluster.run(["true"], name="ann")  # `forbidden` has only the 403s of operators
    with Client(cluster.kubeconfig_for("ann"), protocol="rest") as ann:
        ann.wait("widget/a", is_labelled)


@pytest.mark.release
def test_the_pages_controller_passes_the_sweep(tmp_path):
    (tmp_path / "budgets.py").write_text(CONTROLLER)
    (tmp_path / "test_budgets.py").write_text(SWEPT)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:schemathesis", "--wherry-sweep"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=1500)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert re.search(r"runs with a fault: \d\d+, failed: 0", done.stdout)


@pytest.mark.release
@pytest.mark.needs("etcd")
def test_the_pages_controller_runs_on_kube_apiserver(tmp_path):
    if servers.find("kube-apiserver") is None:
        missing("kube-apiserver", "run scripts/programs")
    pki = Pki(tmp_path)
    with servers.kubernetes(tmp_path, pki.issue_tls_files("apiserver")) as server:
        for user, groups in (("admin", ("system:masters",)), ("ann", ())):
            entry = pki.issue_user_entry(user, groups)
            (tmp_path / user).write_text(pki.kubeconfig(server.port, entry, "default"))
        with Client(tmp_path / "admin", protocol="auto") as admin:
            admin.wait("ns/default")
            grant(
                admin,
                deployments="list watch",
                poddisruptionbudgets="list watch create patch",
                leases="get create update",
            )
            with running_controller(tmp_path / "ann"):
                check_convergence(admin, "web")
            assert not holder(admin, "budgets")
            admin.scale("deploy/web", 2)
            admin.delete("deploy/web", dry_run=True)
            assert admin.update(admin.get("deploy/web"))["spec"]["replicas"] == 2
