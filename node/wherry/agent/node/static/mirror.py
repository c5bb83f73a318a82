"""Keeps a mirror pod in the API for each static pod, for `kubectl` and for the scheduler's sums.

A mirror pod has its static pod's name, spec and status, and that pod's uid in an annotation.
No container runs for a mirror pod, and the agent recreates one that is deleted.
"""

import asyncio
import contextlib
import logging
from typing import Any, Final

import orjson

from wherry.agent.node.agent import Agent
from wherry.agent.pod.status.conditions import OURS
from wherry.agent.pod.status.writer import StatusWriter
from wherry.agent.spec.views import Pod, pod_json
from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import NODE, POD
from wherry.client.api import Api
from wherry.client.informer import Informer

log = logging.getLogger(__name__)
MIRROR: Final = "kubernetes.io/config.mirror"
RETRY_S: Final = 10.0


def _is_mirror(pod: Pod | None) -> bool:
    return pod is not None and MIRROR in pod.metadata.annotations


def build_mirror_pod(pod: Pod, node_uid: str) -> dict[str, Any]:
    """Return the mirror pod to create; its Node owns it."""
    mirror = pod_json(pod)
    meta = mirror["metadata"]
    meta["annotations"][MIRROR] = meta.pop("uid")
    owner = {"apiVersion": "v1", "kind": "Node", "name": pod.spec.node_name, "uid": node_uid}
    meta["ownerReferences"] = [{**owner, "controller": True}]
    return mirror


class NonMirrorPodSource:
    """The `PodSource` of a real node: the informer's pods, without mirror pods."""

    def __init__(self, pods: Informer[Pod]) -> None:
        self._pods = pods
        self.synced = pods.synced

    def values(self) -> list[Pod]:
        """Return the node's pods from the API, except mirror pods."""
        return [pod for pod in self._pods.values() if not _is_mirror(pod)]


class MirrorPods:
    """Creates and deletes the mirror pods of one node."""

    def __init__(self, api: Api, pods: Informer[Pod], agent: Agent, statuses: StatusWriter) -> None:
        self._api = api
        self._pods = pods
        self._agent = agent
        self._statuses = statuses
        self._wake = asyncio.Event()

    def pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        """Handle a pod informer event: pass it to the agent, unless it is about a mirror pod."""
        if _is_mirror(old) or _is_mirror(new):
            self.wake()
        self._agent.pod_changed(None if _is_mirror(old) else old, None if _is_mirror(new) else new)

    def wake(self) -> None:
        """Schedule a comparison of the mirror pods with the agent's static pods."""
        self._wake.set()

    async def run(self) -> None:
        """Create and delete mirror pods until cancelled."""
        await self._pods.synced.wait()
        await self._agent.heartbeat.registered.wait()
        failed: dict[str, str] = {}
        while True:
            self._wake.clear()
            told = failed
            failed = {}
            static = {p.metadata.key: p for p in self._agent.pods() if p.is_static}
            mirrors = {p.metadata.key: p for p in self._pods.values() if _is_mirror(p)}
            for key in sorted(static.keys() | mirrors.keys()):
                try:
                    await self._reconcile(static.get(key), mirrors.get(key))
                except (StatusError, UnavailableError) as error:
                    failed[key] = str(error)
                    if told.get(key) != failed[key]:
                        log.warning("mirror pod %s: %s; retrying", key, error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if failed else None):
                    await self._wake.wait()

    async def _reconcile(self, pod: Pod | None, mirror: Pod | None) -> None:
        if mirror is None:
            if pod is not None:
                node = orjson.loads(await self._api.get(NODE, self._agent.name))
                body = orjson.dumps(build_mirror_pod(pod, node["metadata"]["uid"]))
                await self._api.create(POD, body, pod.metadata.namespace)
            return
        meta = mirror.metadata
        # A final phase cannot be taken back, but a static pod runs again after a shutdown.
        revived = (
            mirror.status.phase in ("Succeeded", "Failed") and pod in self._agent.active_pods()
        )
        if pod is None or meta.annotations[MIRROR] != pod.metadata.uid or meta.deleting or revived:
            with contextlib.suppress(NotFoundError):
                await self._api.delete(POD, meta.name, meta.namespace, uid=meta.uid, grace_s=0)
            return
        self._statuses.set_mirror_uid(pod.metadata.uid, meta.uid)
        ours = {c.type: c.status for c in mirror.status.conditions if c.type in OURS}
        self._statuses.repair_conditions(pod.metadata.uid, int(meta.resource_version), ours)
