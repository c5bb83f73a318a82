"""The example's CSI driver on every node of a lab, with calls that fail, and an attacher for it.

All nodes share one directory of volumes, as they would share a storage system. The drivers run in
this process, so they mount below the nodes' directories, from where the mounts reach the nodes.
"""

import contextlib
import json
import runpy
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

import grpc

from lablib.chaos.upgrade import ROOT
from lablib.kubectl import Kubectl
from lablib.layout import Layout
from lablib.names import Role

EXAMPLE: Final = ROOT / "examples/csi_hostpath.py"
NAME: Final = "hostpath.csi.wherry.io"
CHANCE: Final = 0.3
"""Of a call's failure. No method fails twice in a row, so that back-offs stay short."""
_CODES: Final = ("INTERNAL", "ABORTED", "UNAVAILABLE", "DEADLINE_EXCEEDED")


class FaultyDriver:
    """`failed` counts the failures by method; `data` has a directory for each volume."""

    def __init__(self, layout: Layout, data: Path, rng: Random) -> None:
        self._layout = layout
        self._data = data
        self._rng = rng
        self._lock = threading.Lock()
        self._failed_last: set[str] = set()
        self.failed = Counter[str]()
        self.chance = CHANCE

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Listen on every node while the block runs."""
        example = runpy.run_path(str(EXAMPLE), {"print": lambda *_, **__: None})
        with contextlib.ExitStack() as stack:
            for host in self._layout.of(Role.NODE):
                root = self._layout.data_of(host)
                socket = root / "var/lib/kubelet/plugins_registry/soak.sock"
                driver = example["HostPath"](self._data, host.name)
                server = example["serve"](driver, socket, _Interceptor(self, root))
                stack.callback(lambda s=server: s.stop(None).wait())  # type: ignore[misc]
            yield

    def add_volume(self, name: str) -> Path:
        """Make a volume; return the directory that pods see."""
        files = self._data / name / "files"
        files.mkdir(parents=True)
        (self._data / name / "attached").touch()
        return files

    def fault(self, method: str) -> str | None:
        """Return the name of the code with which this call fails, if it does."""
        with self._lock:
            if method in self._failed_last or self._rng.random() >= self.chance:
                self._failed_last.discard(method)
                return None
            self._failed_last.add(method)
            self.failed[method] += 1
            return self._rng.choice(_CODES)

    def attach(self, kubectl: Kubectl) -> None:
        """Answer the VolumeAttachments that wait."""
        for each in kubectl.items("volumeattachments"):
            if each["spec"]["attacher"] != NAME or each["status"]["attached"]:
                continue
            metadata = {"node": each["spec"]["nodeName"]}
            each["status"] = {"attached": True, "attachmentMetadata": metadata}
            if code := self.fault("ControllerPublishVolume"):
                each["status"] = {"attached": False, "attachError": {"message": code}}
            path = f"/apis/storage.k8s.io/v1/volumeattachments/{each['metadata']['name']}/status"
            kubectl.attempt("replace", "--raw", path, "-f", "-", stdin=json.dumps(each))


class _Interceptor(grpc.ServerInterceptor):  # type: ignore[type-arg]
    """Fails calls, and turns the paths of the node whose directory is `root` into the machine's."""

    def __init__(self, driver: FaultyDriver, root: Path) -> None:
        self._driver = driver
        self._root = root

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = continuation(handler_call_details)
        method = handler_call_details.method.rpartition("/")[2]

        def call(request: Any, context: grpc.ServicerContext) -> Any:
            for field, value in request.ListFields():
                if field.name.endswith("_path"):
                    setattr(request, field.name, f"{self._root}{value}")
            code = self._driver.fault(method)
            reply = None
            if code in (None, "DEADLINE_EXCEEDED"):  # of that call, only the answer is lost
                reply = handler.unary_unary(request, context)
            if code:
                context.abort(grpc.StatusCode[code], "a failure of the soak")
            return reply

        return handler._replace(unary_unary=call)
