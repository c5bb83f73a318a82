"""Delays a new pod's sandbox until a force-deleted pod has released the same `hostPort`.

Admission counts the pods of the API. A pod that was deleted by force is no longer among them, so
its successor is admitted, and waits here: it would find the port bound, or forwarded to the old
pod.
"""

from collections.abc import Callable, Iterable

from wherry.agent.node.admission import share_host_port
from wherry.agent.plugins.interface import PodPlugin, SandboxError
from wherry.agent.runtime.config import pod_ref
from wherry.agent.runtime.interface import Runtime
from wherry.agent.spec.views import Pod


class HostPortGate(PodPlugin):
    """Holds a new pod back while a deleted one still has its host port.

    `deleted` returns the pods that are gone from the API, and not yet from the node.
    """

    def __init__(self, runtime: Runtime, deleted: Callable[[], Iterable[Pod]]) -> None:
        self._runtime = runtime
        self._deleted = deleted

    async def prepare(self, pod: Pod) -> None:
        """Raise `SandboxError` while a deleted pod that still runs holds a `hostPort` of `pod`."""
        for old in self._deleted():
            if share_host_port(pod, old) and (await self._runtime.pod_status(pod_ref(old))).running:
                raise SandboxError("a host port is still in use by a pod that was deleted by force")
