"""Short stories in the simulated world: one fault each, and what must be true afterwards."""

import asyncio
from collections import defaultdict
from typing import Any

import orjson

from support.waiting import eventually
from support.world.cluster import World, is_ready
from support.world.rollout import DEPLOYMENT, REPLICAS, patiently, wait_converged
from wherry.api import kinds
from wherry.api.exchange import EventType


async def deployed(world: World) -> None:
    """Begin: every node Ready, every replica available."""
    await world.settled()
    await patiently(world.client(), "create", kinds.DEPLOYMENT, orjson.dumps(DEPLOYMENT), "default")
    await wait_converged(world, 120.0)


async def web_pods(world: World) -> list[dict[str, Any]]:
    """Return the Deployment's pods that are not being deleted."""
    pods = await world.objects(kinds.POD, "default")
    return [p for p in pods if not p["metadata"].get("deletionTimestamp")]


async def a_silent_agent_comes_back() -> None:
    """Its node is NotReady meanwhile and its pods count as unready; nothing is moved so soon."""
    async with World(1) as world:
        await deployed(world)
        before = {p["metadata"]["uid"] for p in await web_pods(world)}
        world.kill("n1", "agent")
        await asyncio.sleep(60.0)
        nodes = {n["metadata"]["name"]: is_ready(n) for n in await world.objects(kinds.NODE)}
        assert nodes == {"n1": False, "n2": True, "n3": True}
        assert any(not is_ready(p) for p in await web_pods(world))
        world.start("n1", "agent")
        await world.settled()
        await wait_converged(world, 60.0)
        assert {p["metadata"]["uid"] for p in await web_pods(world)} == before


async def a_node_that_was_cut_off_comes_back() -> None:
    """The agent lives on and thinks nothing has changed; the API server thinks otherwise."""
    async with World(4) as world:
        await deployed(world)
        before = {p["metadata"]["uid"] for p in await web_pods(world)}
        for master in world.masters:
            world.wires.cut("n1", master)
        await asyncio.sleep(70.0)
        assert any(not is_ready(p) for p in await web_pods(world))
        world.wires.heal()
        await world.settled()
        await wait_converged(world, 30.0)
        assert {p["metadata"]["uid"] for p in await web_pods(world)} == before


async def a_lost_node_loses_its_pods_to_the_others() -> None:
    """After the toleration time (300 s) they are replaced elsewhere."""
    async with World(2) as world:
        await deployed(world)
        world.kill_node("n1")
        await asyncio.sleep(45.0 + 300.0 + 30.0)
        pods = await web_pods(world)
        assert len(pods) == REPLICAS
        assert all(is_ready(p) and p["spec"]["nodeName"] != "n1" for p in pods)


async def without_masters_pods_go_on_and_crashed_ones_are_restarted() -> None:
    """All masters are dead for five minutes; containers that end meanwhile are started again."""
    async with World(3) as world:
        await world.settled()
        pod = {
            "metadata": {"name": "once", "annotations": {"wherry.io/hollow-run-seconds": "30"}},
            "spec": {"containers": [{"name": "c", "image": "busybox"}]},
        }
        await patiently(world.client(), "create", kinds.POD, orjson.dumps(pod), "default")
        await asyncio.sleep(10.0)
        for host, name in world.processes:
            if host in world.masters:
                world.kill(host, name)
        await asyncio.sleep(300.0)
        world.revive()
        await world.settled()
        await asyncio.sleep(30.0)
        (seen,) = await world.objects(kinds.POD, "default")
        assert seen["status"]["containerStatuses"][0]["restartCount"] >= 3
        assert all(is_ready(n) for n in await world.objects(kinds.NODE))


def pod_set(kind: kinds.Kind, image: str) -> dict[str, Any]:
    """Return the body of a DaemonSet, or of a StatefulSet with three pods."""
    labels = {"set": kind.plural}
    template = {
        "metadata": {"labels": labels},
        "spec": {"containers": [{"name": "c", "image": image}]},
    }
    own = {"replicas": 3, "serviceName": "s"} if kind == kinds.STATEFUL_SET else {}
    spec = {**own, "selector": {"matchLabels": labels}, "template": template}
    return {"metadata": {"name": "s"}, "spec": spec}


async def ready_of(world: World, kind: kinds.Kind, image: str) -> dict[str, str]:
    """Wait until a set has three pods, all Ready and of that image; return their nodes by name."""
    while True:
        of_set = [
            p
            for p in await world.objects(kinds.POD, "default")
            if p["metadata"]["labels"].get("set") == kind.plural
        ]
        done = [
            p
            for p in of_set
            if is_ready(p)
            and not p["metadata"].get("deletionTimestamp")
            and p["spec"]["containers"][0]["image"] == image
        ]
        if len(done) == len(of_set) == 3:
            return {p["metadata"]["name"]: p["spec"]["nodeName"] for p in done}
        await asyncio.sleep(0.5)


async def a_stateful_pod_of_a_lost_node_waits_until_the_node_is_deleted() -> None:
    """It may still run there; once the Node is gone its name is free."""
    async with World(5) as world:
        await world.settled()
        stateful_set = pod_set(kinds.STATEFUL_SET, "db:1")
        briefly = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30}
        stateful_set["spec"]["template"]["spec"]["tolerations"] = [briefly]
        body = orjson.dumps(stateful_set)
        await patiently(world.client(), "create", kinds.STATEFUL_SET, body, "default")
        async with asyncio.timeout(120.0):
            lost = (await ready_of(world, kinds.STATEFUL_SET, "db:1"))["s-0"]
        before = {p["metadata"]["uid"] for p in await world.objects(kinds.POD, "default")}
        world.kill_node(lost)
        await asyncio.sleep(45.0 + 30.0 + 30.0)
        pods = {p["metadata"]["name"]: p for p in await world.objects(kinds.POD, "default")}
        assert pods["s-0"]["metadata"]["deletionTimestamp"]
        assert {p["metadata"]["uid"] for p in pods.values()} == before
        await patiently(world.client(), "delete", kinds.NODE, lost)
        async with asyncio.timeout(180.0):
            nodes = await ready_of(world, kinds.STATEFUL_SET, "db:1")
        assert lost not in nodes.values()


async def sets_are_updated_while_controller_managers_die() -> None:
    """One of the three is killed every few seconds, also the leader."""
    async with World(6) as world:
        await world.settled()
        sets = (kinds.DAEMON_SET, kinds.STATEFUL_SET)
        for kind in sets:
            body = orjson.dumps(pod_set(kind, "c:1"))
            await patiently(world.client(), "create", kind, body, "default")
        async with asyncio.timeout(120.0):
            for kind in sets:
                await ready_of(world, kind, "c:1")
        for kind in sets:
            template = pod_set(kind, "c:2")["spec"]["template"]
            body = orjson.dumps({"spec": {"template": template}})
            await patiently(world.client(), "patch", kind, "s", body, "default")
        for turn in range(12):
            host = world.masters[turn % 3]
            world.kill(host, "controller-manager")
            await asyncio.sleep(3.0)
            world.start(host, "controller-manager")
        async with asyncio.timeout(300.0):
            where = await ready_of(world, kinds.DAEMON_SET, "c:2")
            names = await ready_of(world, kinds.STATEFUL_SET, "c:2")
        assert sorted(where.values()) == world.nodes
        assert sorted(names) == ["s-0", "s-1", "s-2"]


async def a_new_leader_knows_what_the_former_one_made() -> None:
    """Watches of the standby controller managers are a minute late; no pod is made twice."""
    async with World(7, nodes=1) as world:
        await world.settled()
        former = await leader(world)
        user = "system:kube-controller-manager"
        world.wires.late_s = {(host, user): 60.0 for host in world.masters if host != former}
        client = world.client()
        made: dict[str, set[str]] = defaultdict(set)

        async def count() -> None:
            async for batch in client.watch(kinds.POD, "default", revision=0):
                for event in batch:
                    if event.type is EventType.ADDED:
                        meta = orjson.loads(event.object)["metadata"]
                        made[meta["ownerReferences"][0]["kind"]].add(meta["uid"])

        task = world.spawn(count())
        replica_set = pod_set(kinds.REPLICA_SET, "c:1")
        replica_set["spec"]["replicas"] = 3
        template = replica_set["spec"]["template"]
        job = {"template": {"spec": {**template["spec"], "restartPolicy": "Never"}}}
        for kind, body in (
            (kinds.REPLICA_SET, replica_set),
            (kinds.STATEFUL_SET, pod_set(kinds.STATEFUL_SET, "c:1")),
            (kinds.DAEMON_SET, pod_set(kinds.DAEMON_SET, "c:1")),
            (kinds.JOB, {"metadata": {"name": "j"}, "spec": {"parallelism": 2, **job}}),
        ):
            await patiently(client, "create", kind, orjson.dumps(body), "default")
        wanted = {"ReplicaSet": 3, "StatefulSet": 3, "DaemonSet": 1, "Job": 2}
        await eventually(lambda: {kind: len(uids) for kind, uids in made.items()} == wanted)
        world.kill(former, "controller-manager")
        while await leader(world) == former:
            await asyncio.sleep(0.5)
        await asyncio.sleep(10.0)
        assert {kind: len(uids) for kind, uids in made.items()} == wanted
        task.cancel()


async def leader(world: World) -> str:
    """Return the host whose controller manager leads, as soon as one does."""
    while True:
        for lease in await world.objects(kinds.LEASE, "kube-system"):
            if lease["metadata"]["name"] == "kube-controller-manager":
                holder: str = lease["spec"]["holderIdentity"]
                return holder.partition("_")[0]
        await asyncio.sleep(0.5)


STORIES = [
    a_new_leader_knows_what_the_former_one_made,
    a_silent_agent_comes_back,
    a_node_that_was_cut_off_comes_back,
    a_lost_node_loses_its_pods_to_the_others,
    without_masters_pods_go_on_and_crashed_ones_are_restarted,
    a_stateful_pod_of_a_lost_node_waits_until_the_node_is_deleted,
    sets_are_updated_while_controller_managers_die,
]
