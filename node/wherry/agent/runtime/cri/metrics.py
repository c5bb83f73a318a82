"""Counts and times the calls of the CRI, under the kubelet's names."""

import asyncio
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

import grpc.aio
from prometheus_client import Counter, Histogram

Stub = TypeVar("Stub")
_NAME: Final = "kubelet_runtime_operations"
_BY: Final = ["operation_type"]
_CALLS: Final = Counter(_NAME, "Calls of the container runtime.", _BY)
_ERRORS: Final = Counter(f"{_NAME}_errors", "Calls that failed.", _BY)
_SECONDS: Final = Histogram(
    f"{_NAME}_duration_seconds",
    "Seconds until the runtime answered.",
    _BY,
    buckets=[0.005 * 2.5**power for power in range(14)],
)
_operations: WeakKeyDictionary[Any, str] = WeakKeyDictionary()


def instrument_stub(stub: Stub) -> Stub:
    """Instrument the unary methods of a gRPC `stub` with call counts and durations.

    The operation label is the kubelet's: `ListPodSandbox` counts as `list_podsandbox`.
    """
    for name, method in list(vars(stub).items()):
        if isinstance(method, grpc.aio.UnaryUnaryMultiCallable):
            words = re.findall("[A-Z][a-z]*", name.replace("PodSandbox", "Podsandbox"))
            setattr(stub, name, partial(_timed_call, "_".join(words).lower(), method))
    return stub


def _timed_call(operation: str, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    now = asyncio.get_running_loop().time
    began = now()
    call = method(*args, **kwargs)
    _operations[call] = operation
    _CALLS.labels(operation).inc()
    call.add_done_callback(lambda _: _SECONDS.labels(operation).observe(now() - began))
    return call


def count_failure(call: object) -> None:
    """Count a failed CRI call in `kubelet_runtime_operations_errors`."""
    if operation := _operations.get(call):
        _ERRORS.labels(operation).inc()
