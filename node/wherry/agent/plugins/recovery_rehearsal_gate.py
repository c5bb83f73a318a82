"""Keeps the pods of a rehearsed recovery from starting until its owner asks for them.

They would send mail, take payments and write to other servers as those of the living cluster do.
"""

from collections.abc import Callable, Mapping

from wherry.agent.plugins.interface import PodPlugin, PrepareError
from wherry.agent.spec.views import Pod
from wherry.api.volumes import backup
from wherry.api.volumes.rehearsal import NAMESPACES


class RehearsalGate(PodPlugin):
    """Lets only the pods that restore volumes start, and those of the namespaces on its Node."""

    def __init__(self, node: str, annotations: Callable[[], Mapping[str, str]]) -> None:
        self._node = node
        self._annotations = annotations

    async def prepare(self, pod: Pod) -> None:
        """Raise `PrepareError` unless the pod may start."""
        meta = pod.metadata
        asked = self._annotations().get(NAMESPACES, "").replace(",", " ").split()
        restores = meta.namespace == backup.NAMESPACE and backup.POD_LABEL in meta.labels
        if not (restores or {"*", meta.namespace}.intersection(asked)):
            raise PrepareError(
                "Rehearsal",
                "this cluster is a rehearsal; to start the namespace's pods: kubectl annotate "
                f"--overwrite node {self._node} {NAMESPACES}={','.join([*asked, meta.namespace])}",
            )
