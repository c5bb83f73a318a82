"""The CRI client's pulls, against a server that only records the calls."""

import asyncio
from pathlib import Path

import grpc.aio

from wherry.agent.runtime.cri.client import CriRuntime
from wherry.wire.cri import runtime_pb2 as pb


def test_a_pull_has_no_deadline(tmp_path: Path) -> None:
    async def pull(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        return pb.PullImageResponse(image_ref=str(context.time_remaining())).SerializeToString()

    async def main() -> str:
        server = grpc.aio.server()
        endpoint = f"unix://{tmp_path}/cri"
        calls = {"PullImage": grpc.unary_unary_rpc_method_handler(pull)}
        service = grpc.method_handlers_generic_handler("runtime.v1.ImageService", calls)
        server.add_generic_rpc_handlers([service])
        server.add_insecure_port(endpoint)
        await server.start()
        try:
            async with CriRuntime(endpoint) as runtime:
                return await runtime.pull_image("large")
        finally:
            await server.stop(None)

    assert asyncio.run(main()) == "None"
