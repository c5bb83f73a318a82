"""A worker's copy of its pod's sandboxes and containers, read again only after a change."""

from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.interface import Runtime, RuntimePod


class RuntimeCache:
    """Caches one pod's sandboxes and containers as the runtime reports them.

    After the worker has created one, only that is read, with one CRI call; a full read takes three.
    """

    def __init__(self, runtime: Runtime, ref: PodRef) -> None:
        self._runtime = runtime
        self.pod = RuntimePod(ref)
        self._changes = 1
        self._changes_read = 0
        self._made: list[str] = []

    def assume_empty(self) -> None:
        """Treat a newly bound pod as having no sandbox, which saves the first CRI read.

        If it has a sandbox after all, the runtime refuses to create another.
        """
        self._changes_read = self._changes

    def invalidate(self) -> None:
        """Invalidate the cache, so that `refresh` reads the whole pod; safe during a read."""
        self._changes += 1

    def record_created(self, new_id: str) -> None:
        """Queue a new container, or the pod's first sandbox, to be read by the next `refresh`."""
        self._made.append(new_id)

    def invalidate_after_actions(self, actions: int) -> None:
        """Invalidate the cache after the worker has run a plan of `actions` steps.

        The cache stays valid if `record_created` was called for every step. The next `refresh` then
        reads only what was created.
        """
        if actions != len(self._made):
            self.invalidate()

    async def refresh(self) -> RuntimePod:
        """Return the pod's sandboxes and containers, asking the runtime only for what is stale."""
        if (changes := self._changes) != self._changes_read:
            self.pod = await self._runtime.pod_status(self.pod.pod)
        elif self._made:
            self.pod = await self._runtime.pod_status_with_created(self.pod, self._made)
        self._changes_read = changes
        self._made = []
        return self.pod
