"""A controller owns what it applies, and takes over what it applied under the shared name."""

import asyncio
import threading
from concurrent.futures import Future
from dataclasses import replace

import pytest

from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import running_cluster
from support.clusters.kit import cluster as cluster
from support.clusters.kit import deployment, named
from support.clusters.kit import template as template
from wherry.api.errors import ConflictError, InvalidError
from wherry.client import AsyncClient, Client, kubeconfig

hollow = pytest.fixture(running_cluster, scope="module", name="hollow")
LABELLED = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "c", "labels": {"a": "b"}},
}


@pytest.fixture
def config(hollow, namespace):
    return replace(kubeconfig.load(hollow.kubeconfig), namespace=namespace)


@pytest.fixture(params=["grpc", "rest"])
def client(request, config):
    """Outside a controller, it applies as every program of 0.5.0 did."""
    with Client(config, protocol=request.param) as client:
        yield client


def config_map(**data):
    return named("ConfigMap", "c", data=data)


def in_controller(client, function, name="mine"):
    """Call `function` with an object, as a controller's function; return or raise what it does."""
    [parent] = client.apply(named("Secret", "parent"))
    stop = threading.Event()
    result = Future()

    def reconcile(_):
        try:
            if not result.done():
                result.set_result(function(parent))
        except Exception as error:  # raised again below
            result.set_exception(error)
        stop.set()

    client.run_controller("secrets", reconcile, name=name, leader_election=False, stop=stop)
    return result.result()


def appliers(obj):
    entries = obj["metadata"]["managedFields"]
    return {each["manager"] for each in entries if each["operation"] == "Apply"}


def test_a_controller_leaves_the_fields_of_scripts_and_other_controllers(client):
    client.apply(config_map(password="x"))
    in_controller(client, lambda _: client.apply(LABELLED))
    [stored] = in_controller(client, lambda _: client.apply(config_map(n="1")), name="other")
    assert (stored["data"], stored["metadata"]["labels"]) == (
        {"password": "x", "n": "1"},
        {"a": "b"},
    )
    assert appliers(stored) == {"wherry-client", "mine", "other"}
    assert client.apply(config_map(password="y"))[0]["metadata"]["labels"] == {"a": "b"}


def test_a_controller_in_the_kit_leaves_the_fields_of_the_test(cluster):
    cluster.apply(config_map(password="x"))
    assert in_controller(cluster, lambda _: cluster.apply(LABELLED))[0]["data"] == {"password": "x"}


def test_an_async_controller_applies_under_its_name(config):
    async def main():
        async with AsyncClient(config) as client:
            stop = asyncio.Event()

            async def reconcile(_):
                await client.patch("cm/c", {"metadata": {"labels": {"a": "b"}}}, type="apply")
                stop.set()

            await client.apply(config_map(password="x"), named("Secret", "parent"))
            await client.run_controller("secrets", reconcile, name="mine", stop=stop)
            return await client.apply(config_map(password="y"))

    assert appliers(asyncio.run(main())[0]) == {"wherry-client", "mine"}


@pytest.mark.parametrize("given", ["me", "wherry-client"])
def test_a_given_field_manager_wins(config, given):
    with Client(config, field_manager=given) as client:
        assert appliers(in_controller(client, lambda _: client.apply(LABELLED))[0]) == {given}


def test_fields_applied_under_the_shared_name_can_be_changed_and_dropped(client):
    client.apply(config_map(a="1", b="1"))
    [taken] = in_controller(client, lambda _: client.apply(config_map(a="2", b="1"), force=False))
    assert appliers(taken) == {"mine"}
    assert in_controller(client, lambda _: client.apply(config_map(a="2")))[0]["data"] == {"a": "2"}


def test_a_conflict_with_another_manager_remains(client, config):
    client.apply(config_map(a="1"))
    with Client(config, field_manager="other") as other:
        other.apply(config_map(b="1"))
    with pytest.raises(ConflictError, match="other"):
        in_controller(client, lambda _: client.apply(config_map(a="2", b="2"), force=False))
    assert client.get("cm/c")["data"] == {"a": "1", "b": "1"}


def test_an_owned_object_loses_what_the_first_apply_under_the_new_name_leaves_out(client):
    client.apply(config_map(a="1", b="1"), owner=client.apply(named("Secret", "parent"))[0])
    in_controller(client, lambda it: client.apply(config_map(a="1"), owner=it, dry_run=True))
    assert appliers(client.get("cm/c")) == {"wherry-client"}
    [stored] = in_controller(client, lambda it: client.apply(config_map(a="1"), owner=it))
    assert (stored["data"], appliers(stored)) == ({"a": "1"}, {"mine"})


def test_former_fields_of_an_owned_object_do_not_make_the_new_ones_invalid(client):
    def with_volume(**source):
        web = deployment("web")
        web["spec"]["replicas"] = 0
        web["spec"]["template"]["spec"]["volumes"] = [{"name": "v", **source}]
        return web

    old = {"configMap": {"name": "c"}}
    new = {"secret": {"secretName": "s", "defaultMode": 0o600}}
    client.apply(with_volume(**old), owner=client.apply(named("Secret", "parent"))[0])
    with pytest.raises(InvalidError):
        in_controller(client, lambda it: client.apply(with_volume(**old, **new), owner=it))
    [stored] = in_controller(client, lambda it: client.apply(with_volume(**new), owner=it))
    assert stored["spec"]["template"]["spec"]["volumes"] == [{"name": "v", **new}]
    assert "mine" in appliers(stored)


def test_a_status_applied_under_the_shared_name_is_taken_over(client):
    def report(*ips, **options):
        status = {"loadBalancer": {"ingress": [{"ip": ip} for ip in ips]}}
        body = named("Ingress", "web", "networking.k8s.io/v1", status=status)
        return client.apply(body, subresource="status", **options)[0]

    backend = {"service": {"name": "web", "port": {"number": 80}}}
    client.apply(named("Ingress", "web", "networking.k8s.io/v1", spec={"defaultBackend": backend}))
    report("192.0.2.1")
    stored = in_controller(client, lambda _: report("192.0.2.2", force=False))
    assert stored["status"]["loadBalancer"]["ingress"] == [{"ip": "192.0.2.2"}]
    assert stored["spec"] == {"defaultBackend": backend}
