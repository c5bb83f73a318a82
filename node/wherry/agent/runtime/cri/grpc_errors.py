"""Waits for calls of the CRI, and converts gRPC's errors."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, TypeVar

import grpc
import grpc.aio

from wherry.agent.runtime.cri.metrics import count_failure
from wherry.agent.runtime.interface import RuntimeRefusedError
from wherry.api.errors import UnavailableError
from wherry.wire.cri import runtime_pb2 as pb
from wherry.wire.cri import runtime_pb2_grpc as rpc

QUICK_TIMEOUT_S: Final = 10.0
MAX_SETTLE_S: Final = 0.6
_OWN_DEADLINE: Final = "Deadline Exceeded"
"""In gRPC's message when a call times out in the client; containerd's own timeouts are lower
case.
"""
_STARTING: Final = "server is not initialized yet"
"""The CRI plugin's answer while containerd restores its containers after a start."""

T = TypeVar("T")


async def await_reply(call: Awaitable[T]) -> T:
    """Await a CRI call, raising `UnavailableError` or `RuntimeRefusedError` for gRPC errors."""
    try:
        return await call
    except grpc.aio.AioRpcError as error:
        if error.code() is not grpc.StatusCode.NOT_FOUND:  # an ordinary answer here
            count_failure(call)
        raise _convert_grpc_error(error) from error


async def await_uncancellable(call: "grpc.aio.UnaryUnaryCall[Any, T]") -> T:
    """Return the reply of a CRI call, delaying any cancellation until the call has ended.

    When a call is cancelled between `runc create` and `runc start`, containerd forgets the task.
    `runc init` then waits for ever, and the pod's cgroup cannot be removed.
    """
    done = asyncio.Event()
    call.add_done_callback(lambda _: done.set())
    try:
        await done.wait()
    except asyncio.CancelledError:
        await done.wait()
        raise
    return await await_reply(call)


async def await_ignoring_not_found(call: Awaitable[pb.Empty]) -> None:
    """Wait for a call that stops or removes something; NotFound counts as success."""
    try:
        await await_reply(call)
    except RuntimeRefusedError as error:
        raise_unless_not_found(error)


def raise_unless_not_found(error: RuntimeRefusedError) -> None:
    """Raise the error again, unless it is NotFound."""
    if error.code != "NotFound":
        raise error


def _convert_grpc_error(error: grpc.aio.AioRpcError) -> UnavailableError | RuntimeRefusedError:
    """Convert a gRPC error: either the runtime did not answer (retry), or it refused."""
    code = error.code()
    details = error.details() or ""
    if code is grpc.StatusCode.DEADLINE_EXCEEDED and _OWN_DEADLINE in details:
        details = _OWN_DEADLINE  # without the "Stream removed" that gRPC may put around it
    if code is grpc.StatusCode.UNAVAILABLE or details in (_OWN_DEADLINE, _STARTING):
        return UnavailableError(f"the container runtime does not answer: {details}")
    name = "".join(part.capitalize() for part in code.name.split("_"))  # as Go prints codes
    return RuntimeRefusedError(name, details)


async def wait_for_exit(runtime: "rpc.RuntimeServiceAsyncStub", subject: str) -> bool:
    """Wait until the CRI reports the exit of the container or sandbox with the id `subject`.

    containerd's CRI plugin reads the same events as the agent, and lags by a few milliseconds,
    sometimes 30. A worker that was woken before would find the container running, and nothing would
    wake it again. Returns False if it takes too long.
    """
    delay_s = 0.002
    while delay_s < MAX_SETTLE_S:
        try:
            if not await _is_alive(runtime, subject):
                return True
        except (UnavailableError, RuntimeRefusedError):
            return True  # the worker gets the same error, and retries
        await asyncio.sleep(delay_s)
        delay_s *= 2
    return False


async def _is_alive(runtime: "rpc.RuntimeServiceAsyncStub", subject: str) -> bool:
    """Tell whether the CRI shows a container as not yet exited or a sandbox as ready."""
    try:
        request = pb.ContainerStatusRequest(container_id=subject)
        reply = await await_reply(runtime.ContainerStatus(request, timeout=QUICK_TIMEOUT_S))
    except RuntimeRefusedError as error:
        raise_unless_not_found(error)
    else:
        # A short process ends while StartContainer is under way: the CRI still shows it as
        # created, then as running, and only then as exited.
        return reply.status.state in (pb.CONTAINER_CREATED, pb.CONTAINER_RUNNING)
    try:
        sandbox = pb.PodSandboxStatusRequest(pod_sandbox_id=subject)
        found = await await_reply(runtime.PodSandboxStatus(sandbox, timeout=QUICK_TIMEOUT_S))
    except RuntimeRefusedError as error:
        raise_unless_not_found(error)
        return False
    return found.status.state == pb.SANDBOX_READY
