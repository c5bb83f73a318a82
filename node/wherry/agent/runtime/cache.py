"""A worker's copy of its pod's sandboxes and containers, read again only after a change."""

from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.interface import Runtime, RuntimePod


class RuntimeCache:
    """Reads only a new sandbox or container, with one CRI call; a full read takes three."""

    def __init__(self, runtime: Runtime, ref: PodRef) -> None:
        self._runtime = runtime
        self.pod = RuntimePod(ref)
        self._changes, self._changes_read = 1, 0
        self._made: list[str] = []

    def assume_empty(self) -> None:
        """Skip the first read for a new pod; if it has a sandbox after all, the runtime refuses another."""
        self._changes_read = self._changes

    def outdate(self) -> None:
        """Note that anything may have changed, even during a read."""
        self._changes += 1

    def made(self, new_id: str) -> None:
        """Note the pod's first sandbox, or a container that was started in its newest one."""
        self._made.append(new_id)

    def acted(self, actions: int) -> None:
        """Note the end of a plan; unless `made` noted each action, the whole pod is read again."""
        if actions != len(self._made):
            self.outdate()

    async def refresh(self) -> RuntimePod:
        """Return the pod's present state."""
        if (changes := self._changes) != self._changes_read:
            self.pod = await self._runtime.pod_status(self.pod.pod)
        elif self._made:
            self.pod = await self._runtime.pod_status_after(self.pod, self._made)
        self._changes_read, self._made = changes, []
        return self.pod
