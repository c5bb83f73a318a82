"""A node leaves a real cluster, and comes back: what its certificates open at each point."""

import asyncio
import sys
from random import Random

import orjson
import pytest

from support import forks
from support.clusters.hollow import hollow_cluster
from support.waiting import until
from wherry.api.errors import UnauthorizedError
from wherry.api.kinds import NODE, POD, SERVICE
from wherry.client.grpc_api import GrpcApi

FILES = ("agent-n1", "proxy", "dns")
PASSWORD = "hunter2"
SECRETIVE = {
    "metadata": {"name": "db", "labels": {"app": "db"}, "annotations": {"applied": PASSWORD}},
    "spec": {
        "containers": [
            {
                "name": "db",
                "image": "postgres",
                "command": [PASSWORD],
                "args": [PASSWORD],
                "env": [{"name": "PASSWORD", "value": PASSWORD}],
                "ports": [{"name": "sql", "containerPort": 5432}],
                "livenessProbe": {"exec": {"command": [PASSWORD]}},
            }
        ]
    },
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with hollow_cluster(tmp_path_factory.mktemp("removal"), ephemeral=False) as running:
        yield running


def wherry(*words, code=0):
    done = forks.run([sys.executable, "-m", "wherry.cli", *map(str, words)], timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def join(cluster, directory, token="", *, code=0):
    token = token or (cluster.directory / "join.token").read_text().strip()
    flags = ("--server", cluster.server, "--dir", directory, "--name", "n1")
    return wherry("join", token, *flags, code=code)


def call(cluster, directory, file, request):
    async def main():
        pki = directory / "pki"
        pair = {"cert": pki / f"{file}.crt", "key": pki / f"{file}.key"}
        api = GrpcApi([cluster.grpc], ca=pki / "ca.crt", rng=Random(1), **pair)
        try:
            async with asyncio.timeout(60):
                return await request(api)
        finally:
            await api.close()

    return asyncio.run(main())


def refusals(cluster, directory):
    """Return what the API server answers to each of the machine's certificates; "" accepts."""
    answers = set()
    for file in FILES:
        try:
            call(cluster, directory, file, lambda api: api.list(SERVICE))
            answers.add("")
        except UnauthorizedError as error:
            answers.add(str(error).partition(": ")[2].partition(". ")[0])
    return answers


def register(cluster, directory):
    body = orjson.dumps({"metadata": {"name": "n1"}})
    call(cluster, directory, "agent-n1", lambda api: api.create(NODE, body))


def delete_node(cluster):
    assert cluster.ask("/api/v1/nodes/n1", method="DELETE")[0] == 200


def test_a_deleted_node_is_out_until_it_is_undone_or_joins_again(cluster, tmp_path):
    first = tmp_path / "first"
    join(cluster, first)
    register(cluster, first)
    assert refusals(cluster, first) == {""}

    async def watch_until_closed(api):
        events = api.watch(NODE, revision=(await api.list(NODE)).revision)
        waiting = asyncio.ensure_future(anext(events))
        await api.list(SERVICE)  # the watch has begun
        await asyncio.to_thread(delete_node, cluster)
        with pytest.raises(UnauthorizedError, match="was deleted"):  # noqa: PT012
            await waiting
            while True:
                await anext(events)

    call(cluster, first, "proxy", watch_until_closed)
    assert refusals(cluster, first) == {"Node n1 was deleted"}

    said = wherry("undo", "node/n1", "--yes", "--kubeconfig", cluster.kubeconfig)
    assert "the machine's certificates are accepted again" in said
    assert refusals(cluster, first) == {""}
    assert cluster.ask("/api/v1/nodes/n1")[0] == 200

    second = tmp_path / "second"
    advice = join(cluster, second, code=2)
    assert "the Node n1 exists already" in advice
    assert refusals(cluster, first) == {""}
    create = advice.split("'")[1].split()
    join(cluster, second, wherry(*create[1:], "--data-dir", cluster.directory).strip())
    assert refusals(cluster, second) == {""}
    assert refusals(cluster, first) == {"another machine has joined as n1 since"}

    delete_node(cluster)
    assert "n1 is a node now" in join(cluster, second)
    assert refusals(cluster, second) == {""}


def test_a_proxy_learns_of_pods_only_what_network_policies_need(cluster, tmp_path):
    token = wherry("token", "create", "--node=n1", "--data-dir", cluster.directory).strip()
    join(cluster, tmp_path, token)

    async def read(api):
        before = await api.list(POD)
        pods = "/api/v1/namespaces/default/pods"
        await asyncio.to_thread(
            until, lambda: cluster.ask(pods, method="POST", body=SECRETIVE)[0] == 201, "the pod"
        )
        events = api.watch(POD, revision=before.revision)
        watched = (await anext(events))[0].object
        await events.aclose()
        return [watched, *(await api.list(POD, "default")).items]

    for seen in call(cluster, tmp_path, "proxy", read):
        assert PASSWORD not in seen.decode()
        pod = orjson.loads(seen)
        assert pod["metadata"]["labels"] == {"app": "db"}
        assert pod["spec"]["containers"][0]["ports"][0]["containerPort"] == 5432

    past = "/history/changes/api/v1/namespaces/default/pods/db"
    until(lambda: PASSWORD in str(cluster.ask(past)[1]), "the history")
    assert cluster.ask(past, user="proxy")[0] == 403
