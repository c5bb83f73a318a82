"""Decides which of several waiting resizes gets the room that a node has left. Pure.

Each pod's worker decides about its own resize. Without an order, the worker that happened to look
first would take the room. So a worker counts the resizes that come before its own as granted, if
they fit. The order is the kubelet's: higher priority, then Guaranteed QoS, then the longer wait.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from wherry.agent.pod.lifecycle.resize import resize_refusal
from wherry.agent.spec.resources import CpuAndMemory, qos_class, requested_cpu_and_memory
from wherry.agent.spec.views import Pod


@dataclass(frozen=True, slots=True)
class Reservation:
    """A pod with the requests that it asks for, and the resources that it has reserved so far."""

    pod: Pod
    reserved: CpuAndMemory


def unavailable_to(
    pod: Pod, reservations: Sequence[Reservation], size: CpuAndMemory
) -> CpuAndMemory:
    """Return the resources that the resize of `pod` must leave to the node's other pods.

    Args:
        pod: The pod that is being resized.
        reservations: Those of all pods that have not ended, `pod` included.
        size: The node's allocatable resources.
    """
    taken = {each.pod.metadata.uid: each.reserved for each in reservations}
    growing = [each for each in reservations if _wants_more(each)]
    for earlier in sorted(growing, key=lambda each: _place_in_queue(each.pod)):
        if _place_in_queue(earlier.pod) >= _place_in_queue(pod):
            break
        others = _sum_without(earlier.pod, taken)
        reason, _ = resize_refusal(earlier.pod, earlier.reserved, size, others)
        if not reason:
            asked = requested_cpu_and_memory(earlier.pod)
            # What the earlier pod gives up is not free until its own worker has granted the resize.
            taken[earlier.pod.metadata.uid] = CpuAndMemory(
                max(asked.cpu_millicores, earlier.reserved.cpu_millicores),
                max(asked.memory_bytes, earlier.reserved.memory_bytes),
            )
    return _sum_without(pod, taken)


def _wants_more(reservation: Reservation) -> bool:
    if reservation.pod.metadata.deletion_timestamp:
        return False
    asked = requested_cpu_and_memory(reservation.pod)
    has = reservation.reserved
    return asked.cpu_millicores > has.cpu_millicores or asked.memory_bytes > has.memory_bytes


def _place_in_queue(pod: Pod) -> tuple[int, bool, bool, str, str]:
    """Return a key that is lower for the resize that comes first. A new resize has not waited."""
    waiting_since = ""
    for condition in pod.status.conditions:
        if condition.type == "PodResizePending":
            waiting_since = condition.last_transition_time or ""
    return (
        -pod.spec.priority,
        qos_class(pod) != "Guaranteed",
        not waiting_since,
        waiting_since,
        pod.metadata.uid,
    )


def _sum_without(pod: Pod, taken: dict[str, CpuAndMemory]) -> CpuAndMemory:
    others = (amount for uid, amount in taken.items() if uid != pod.metadata.uid)
    return sum(others, CpuAndMemory())
