"""The agent with a DRA driver that speaks gRPC on a Unix socket."""

# ruff: noqa: N802 - the methods are gRPC's

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import grpc
import orjson
import pytest

from support.agent.containerd_world import Play, World, container, waiting
from support.objects.agent import pod, ready
from support.objects.claims import DRIVER, uses
from support.waiting import eventually
from wherry.agent.plugins.interface import PrepareError
from wherry.agent.plugins.registration_watcher import PluginInfo
from wherry.agent.resources.dra.claim_preparation import ResourceClaims
from wherry.agent.resources.dra.drivers import DraDrivers
from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.hollow.runtime import HollowRuntime
from wherry.api.kinds import POD, RESOURCE_CLAIM
from wherry.client.clock import SystemClock
from wherry.client.fake import FakeApi
from wherry.client.plugin import PluginError
from wherry.wire.dra import dra_pb2 as pb
from wherry.wire.dra import dra_pb2_grpc as rpc
from wherry.wire.pluginregistration import registration_pb2, registration_pb2_grpc

SERVICE = "v1.DRAPlugin"


class Driver(rpc.DRAPluginServicer, registration_pb2_grpc.RegistrationServicer):
    """Has a device for each of the requests x and y; while there is an `error`, every call fails."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.error = ""

    async def GetInfo(self, request: Any, context: Any) -> Any:
        return registration_pb2.PluginInfo(
            type="DRAPlugin", name=DRIVER, supported_versions=[SERVICE]
        )

    async def NotifyRegistrationStatus(self, request: Any, context: Any) -> Any:
        return registration_pb2.RegistrationStatusResponse()

    async def NodePrepareResources(self, request: Any, context: Any) -> Any:
        self.calls.append("prepare")
        devices = [
            pb.Device(request_names=[name], cdi_device_ids=[f"example.com/gpu={name[0]}"])
            for name in ("x", "y/small")
        ]
        result = pb.NodePrepareResourceResponse(devices=devices, error=self.error)
        return pb.NodePrepareResourcesResponse(claims={c.uid: result for c in request.claims})

    async def NodeUnprepareResources(self, request: Any, context: Any) -> Any:
        self.calls.append("unprepare")
        result = pb.NodeUnprepareResourceResponse(error=self.error)
        return pb.NodeUnprepareResourcesResponse(claims={c.uid: result for c in request.claims})


@asynccontextmanager
async def serving(socket: Path) -> AsyncIterator[Driver]:
    driver, server = Driver(), grpc.aio.server()
    rpc.add_DRAPluginServicer_to_server(driver, server)
    registration_pb2_grpc.add_RegistrationServicer_to_server(driver, server)
    server.add_insecure_port(f"unix:{socket}")
    await server.start()
    try:
        yield driver
    finally:
        await server.stop(None)


async def allocate(api: FakeApi, namespace: str, *uids: str) -> None:
    status = {
        "allocation": {"devices": {"results": [{"driver": DRIVER}]}},
        "reservedFor": [{"uid": uid} for uid in uids],
    }
    await api.create(RESOURCE_CLAIM, b'{"metadata": {"name": "gpu"}}', namespace)
    await api.patch(
        RESOURCE_CLAIM, "gpu", orjson.dumps({"status": status}), namespace, subresource="status"
    )


def test_dra_devices_are_prepared_and_unprepared_after_the_last_pod() -> None:
    wanted = ([{"name": "gpu"}], [{"name": "gpu", "request": "y"}], [])
    spec = {
        "resourceClaims": uses("gpu"),
        "containers": [{"resources": {"claims": each}} for each in wanted],
    }
    a, b, stranger = (pod(spec, metadata={"uid": uid}) for uid in "abc")

    async def main(root: Path) -> None:
        api = FakeApi(SystemClock())
        runtime = HollowRuntime(SystemClock(), name="n1", pod_cidr="10.244.1.0/24")
        drivers = DraDrivers(api, "n1")
        claims = ResourceClaims(root, api, drivers, runtime)
        await allocate(api, "ns", "a", "b")
        with pytest.raises(PrepareError, match="is not registered"):
            await claims.prepare(a)
        await claims.release(PodRef("ns", "p", "a"))  # nothing holds its deletion back

        async with serving(root / "s") as driver:
            await drivers.register(PluginInfo(DRIVER, str(root / "s"), (SERVICE,)))
            with pytest.raises(PrepareError, match="not allowed to use ResourceClaim gpu"):
                await claims.prepare(stranger)
            await asyncio.gather(claims.prepare(a), claims.prepare(b))

            claims = ResourceClaims(root, FakeApi(SystemClock()), drivers, runtime)  # a restart
            edits = [await claims.container_edits(a, each) for each in a.spec.containers]
            x, y = "example.com/gpu=x", "example.com/gpu=y"
            assert [each and each.cdi_devices for each in edits] == [(x, y), (y,), None]
            await claims.release(PodRef("ns", "p", "a"))
            assert driver.calls == ["prepare"]

            driver.error = "busy"
            with pytest.raises(PluginError, match="failed for ResourceClaim gpu: busy"):
                await claims.release(PodRef("ns", "p", "b"))
            driver.error = ""
            await claims.release(PodRef("ns", "p", "b"))
            assert driver.calls == ["prepare", "unprepare", "unprepare"]

    with TemporaryDirectory() as root:  # pytest's is too long for a socket
        asyncio.run(main(Path(root)))
        assert not list(Path(root).glob("dra/*"))


def test_dra_claims_are_prepared_and_unprepared_for_pods_on_containerd(play: Play) -> None:
    async def story(world: World) -> None:
        async with serving(world.agent.storage.kubelet_dir / "plugins_registry/d") as driver:
            plain = await world.run(resourceClaims=uses("gpu"))
            cdi = await world.run(
                resourceClaims=uses("gpu"), container={"resources": {"claims": [{"name": "gpu"}]}}
            )
            await eventually(lambda: "FailedPrepareDynamicResources" in world.reasons(plain))
            await allocate(
                world.api, "default", *(p["metadata"]["uid"] for p in world.api.objects(POD))
            )
            await world.until(plain, ready)
            # An old containerd has no CDI, and a new one does not know this device.
            refused = await world.until(cdi, lambda pod: waiting(pod).endswith("Error"))
            assert "CDI" in container(refused)["state"]["waiting"]["message"]

            await world.kill()
            for name in (plain, cdi):
                await world.api.delete(POD, name, "default", grace_s=0)
            await world.start()
            await eventually(lambda: driver.calls == ["prepare", "unprepare"])

    play(story)


def test_a_claim_from_a_template_is_found_after_the_first_status_report(play: Play) -> None:
    async def story(world: World) -> None:
        async with serving(world.agent.storage.kubelet_dir / "plugins_registry/d") as driver:
            name = await world.run(
                resourceClaims=[{"name": "gpu", "resourceClaimTemplateName": "gpus"}],
                # A request without CDI devices, which this containerd would not know.
                container={"resources": {"claims": [{"name": "gpu", "request": "z"}]}},
            )
            uid = (await world.until(name, waiting))["metadata"]["uid"]
            await allocate(world.api, "default", uid)
            owner = {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}
            owned = {"metadata": {"ownerReferences": [owner | {"controller": True}]}}
            await world.api.patch(RESOURCE_CLAIM, "gpu", orjson.dumps(owned), "default")
            made = {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "gpu"}]}
            await world.api.patch(
                POD, name, orjson.dumps({"status": made}), "default", subresource="status"
            )
            started = await world.until(name, lambda it: ready(it) or waiting(it).endswith("Error"))
            assert ready(started), container(started)
            assert started["status"].items() >= made.items()
            await world.api.delete(POD, name, "default", grace_s=0)
            await eventually(lambda: driver.calls == ["prepare", "unprepare"])

    play(story)
