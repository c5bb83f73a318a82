"""Records Events about a pod and its containers, for the pod's worker and for plugins."""

from collections.abc import Callable
from typing import Any

from wherry.agent.runtime.config import PodRef
from wherry.agent.spec.views import Container, Pod

Event = Callable[[dict[str, Any], str, str, str], None]


class PodEvents:
    """Events about one pod and its containers."""

    def __init__(self, ref: PodRef, record: Event) -> None:
        self._ref = ref
        self._record = record

    def record_pod_event(self, type_: str, reason: str, message: str, path: str = "") -> None:
        """Record an event; `path` is the event's `fieldPath`."""
        ref = {
            "apiVersion": "v1",
            "kind": "Pod",
            "namespace": self._ref.namespace,
            "name": self._ref.name,
            "uid": self._ref.uid,
            **({"fieldPath": path} if path else {}),
        }
        self._record(ref, type_, reason, message)

    def record_container_event(
        self, pod: Pod, container: Container, type_: str, reason: str, message: str
    ) -> None:
        """Record an event about a container."""
        self.record_pod_event(
            type_,
            reason,
            message,
            f"spec.{_container_list_field(pod, container)}{{{container.name}}}",
        )


def _container_list_field(pod: Pod, container: Container) -> str:
    """Return the field of the pod's spec that lists the container."""
    if any(c.name == container.name for c in pod.spec.init_containers):
        return "initContainers"
    ephemeral = any(c.name == container.name for c in pod.spec.ephemeral_containers)
    return "ephemeralContainers" if ephemeral else "containers"
