"""A device plugin whose devices are /dev/zero under other names."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc.aio

from support.waiting import eventually
from wherry.client.plugin import connect
from wherry.wire.deviceplugin import deviceplugin_pb2 as pb
from wherry.wire.deviceplugin import deviceplugin_pb2_grpc as rpc

RESOURCE = "example.com/zero"


class Zeros(rpc.DevicePluginServicer):
    """Prefers its last devices, and records which were prepared for a start."""

    def __init__(self) -> None:
        self.lists = asyncio.Queue[dict[str, str]]()
        self.started: list[str] = []

    async def GetDevicePluginOptions(self, request: Any, context: Any) -> Any:  # noqa: N802
        return pb.DevicePluginOptions(
            pre_start_required=True, get_preferred_allocation_available=True
        )

    async def ListAndWatch(self, request: Any, context: Any) -> AsyncIterator[Any]:  # noqa: N802
        while True:
            listed = (await self.lists.get()).items()
            yield pb.ListAndWatchResponse(devices=[pb.Device(ID=i, health=h) for i, h in listed])

    async def GetPreferredAllocation(self, request: Any, context: Any) -> Any:  # noqa: N802
        [asked] = request.container_requests
        reply = pb.PreferredAllocationResponse()
        reply.container_responses.add(deviceIDs=asked.available_deviceIDs[-asked.allocation_size :])
        return reply

    async def Allocate(self, request: Any, context: Any) -> Any:  # noqa: N802
        ids = request.container_requests[0].devices_ids
        reply = pb.AllocateResponse()
        answer = reply.container_responses.add(envs={"ZEROS": "".join(sorted(ids))})
        for each in ids:
            answer.devices.add(
                container_path=f"/dev/{each}", host_path="/dev/zero", permissions="r"
            )
        return reply

    async def PreStartContainer(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.started += request.devices_ids
        return pb.Empty()


async def register(directory: Path, **other: str) -> None:
    await eventually((directory / "kubelet.sock").exists, within_s=60, step_s=0.01)
    fields = {"version": "v1beta1", "endpoint": "zero.sock", "resource_name": RESOURCE} | other
    async with connect(str(directory / "kubelet.sock")) as channel:
        stub = rpc.RegistrationStub(channel)
        await stub.Register(pb.RegisterRequest(**fields), timeout=60, wait_for_ready=True)


@asynccontextmanager
async def serving(directory: Path, ids: str) -> AsyncIterator[Zeros]:
    """Run and register a plugin with a healthy device for each letter."""
    await eventually((directory / "kubelet.sock").exists, within_s=60, step_s=0.01)
    plugin = Zeros()
    server = grpc.aio.server()
    plugin.lists.put_nowait(dict.fromkeys(ids, "Healthy"))
    rpc.add_DevicePluginServicer_to_server(plugin, server)
    server.add_insecure_port(f"unix:{directory}/zero.sock")
    await server.start()
    try:
        await register(directory)
        yield plugin
    finally:
        await server.stop(None)
