"""Stops the containers of a node that was removed from the cluster, and keeps their files.

The masters refuse such a node, so it never sees its pods deleted. They would run on beside their
replacements, and perhaps write to the same NFS share. Nothing is deleted, because the Node may have
been deleted by mistake. Static pods are not the cluster's, and go on.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from wherry.agent.node.agent import Agent
from wherry.api.errors import NotFoundError, StatusError, UnauthorizedError, UnavailableError
from wherry.api.kinds import NODE
from wherry.client.api import Api
from wherry.pki.node_record import REVOKED

log = logging.getLogger(__name__)
LOOK_S: Final = 3.0
PATIENCE_S: Final = 30.0
"""The masters delete the pods of a deleted Node after 40 s. An earlier undo restarts nothing."""


class NodeRemoval:
    """Finds out whether the masters refuse this node, and suspends its pods meanwhile.

    Args:
        name: The node's name.
        api: The API server.
        agent: Runs the pods.
        is_current: Tells whether the watches of Node and pods work.
        has_node: Tells whether the watch shows the Node.
    """

    def __init__(
        self,
        name: str,
        api: Api,
        agent: Agent,
        *,
        is_current: Callable[[], bool],
        has_node: Callable[[], bool],
    ) -> None:
        self._name = name
        self._api = api
        self._agent = agent
        self._is_current = is_current
        self._has_node = has_node
        self._refusal = ""
        self._stop_at_s = 0.0
        self._stopped: set[str] = set()

    def problem(self) -> str | None:
        """Return cause and remedy while the masters refuse this node."""
        if not self._refusal:
            return None
        return f"this machine's pods are stopped, and keep their files, because {self._refusal}"

    async def run(self) -> None:
        """Look every few seconds, until cancelled; a node in good standing sends no request."""
        while True:
            if self._refusal or not (self._is_current() and self._has_node()):
                await self._ask()
            if self._refusal and asyncio.get_running_loop().time() >= self._stop_at_s:
                self._stop_pods()
            elif self._stopped and not self._refusal and self._is_current():
                self._resume_pods()  # not earlier: most of them have been replaced
            await asyncio.sleep(LOOK_S)

    async def _ask(self) -> None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                await self._api.get(NODE, self._name)
        except UnauthorizedError as error:
            if str(error).startswith(REVOKED):
                self._note_refusal(str(error))
        except NotFoundError:
            self._refusal = ""
        except (StatusError, UnavailableError, TimeoutError, OSError):
            pass  # the last answer holds
        else:
            self._refusal = ""

    def _note_refusal(self, refusal: str) -> None:
        is_new = not self._refusal
        self._refusal = refusal
        if is_new:
            log.error("%s", self.problem())
            # After a reboot, the pods of the checkpoint are only just starting.
            patience_s = PATIENCE_S if self._agent.heartbeat.registered.is_set() else 0.0
            self._stop_at_s = asyncio.get_running_loop().time() + patience_s

    def _stop_pods(self) -> None:
        pods = {pod.metadata.uid: pod for pod in self._agent.active_pods() if not pod.is_static}
        for worker in self._agent.workers():
            uid = worker.ref.uid
            if uid in pods and uid not in self._stopped:
                self._stopped.add(uid)
                worker.suspend(pods[uid].spec.termination_grace_period_seconds)

    def _resume_pods(self) -> None:
        if self._agent.shutting_down:
            return
        for worker in self._agent.workers():
            if worker.ref.uid in self._stopped:
                worker.suspend(None)
        self._stopped.clear()
