"""The real etcd, kube-apiserver, controller manager and scheduler, as a `World` for situations.

No kubelet runs. In its place each tick reports the scheduled pods as running, as kwok does.
"""

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from comparelib import servers
from support.controllers.why_questions import made, volume
from support.programs import missing
from support.why.objects import NODES, define_widgets, publish_addresses
from support.why.play import Json, World
from wherry.api.errors import ConflictError, NotFoundError
from wherry.api.kinds import POD
from wherry.api.times import format_time
from wherry.testing.client import Client
from wherry.testing.credentials import Pki

_PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
_ROOM = {"cpu": "32", "memory": "256Gi", "pods": "110"}


@contextmanager
def kubernetes(directory: Path) -> Iterator[World]:
    """Run the control plane with the nodes `NODES` and a default StorageClass."""
    for name in _PROGRAMS:
        if servers.find(name) is None:
            missing(name, "run scripts/programs and scripts/packages")
    pki = Pki(directory)
    files = pki.issue_tls_files("apiserver")
    with ExitStack() as stack:
        server = stack.enter_context(servers.kubernetes(directory, files))
        config = directory / "admin.kubeconfig"
        config.write_text(
            pki.kubeconfig(
                server.port, pki.issue_user_entry("admin", ("system:masters",)), "default"
            )
        )
        for name, *flags in (
            ("kube-scheduler",),
            (
                "kube-controller-manager",
                f"--root-ca-file={files.ca}",
                f"--flex-volume-plugin-dir={directory / 'flex'}",  # or it creates one below /usr
                "--node-monitor-grace-period=1h",
                "--pvclaimbinder-sync-period=2s",
                "--kube-api-qps=200",
            ),
        ):
            log = stack.enter_context((directory / f"{name}.log").open("wb"))
            argv = [servers.program(name), f"--kubeconfig={config}", "--secure-port=0", *flags]
            process = stack.enter_context(subprocess.Popen(argv, stdout=log, stderr=log))
            stack.callback(process.kill)
        client = stack.enter_context(Client(config))
        nodes = _Nodes(client)
        default = {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        client.apply(
            made(
                "StorageClass",
                "local-path",
                None,
                default,
                provisioner="example.test/none",
                volumeBindingMode="WaitForFirstConsumer",
            ),
            [volume(f"pool-{number}", storageClassName="local-path") for number in range(4)],
        )
        define_widgets(client)
        yield World(client, nodes.tick, nodes.lose, is_wherry=False)


class _Nodes:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._lost: set[str] = set()
        self._addresses = (f"10.244.{n // 250}.{n % 250 + 2}" for n in range(60_000))
        for name in NODES:
            client.apply(made("Node", name, {}, {"labels": {"kubernetes.io/hostname": name}}))
            self._report(name, "True")

    def _report(self, node: str, ready: str) -> None:
        now = format_time(time.time())  # noqa: TID251
        condition = {
            "type": "Ready",
            "status": ready,
            "lastTransitionTime": now,
            "lastHeartbeatTime": now,
        }
        status = {"conditions": [condition], "allocatable": _ROOM, "capacity": _ROOM}
        self._client.patch(f"node/{node}", {"status": status}, subresource="status")

    def lose(self, node: str) -> None:
        self._lost.add(node)
        self._report(node, "Unknown")
        # The controller marks the pods only if it has declared the node lost itself.
        status = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
        for pod in self._client.get("pods", all_namespaces=True):
            if pod["spec"].get("nodeName") == node:
                name = pod["metadata"]["name"]
                namespace = pod["metadata"]["namespace"]
                self._client.patch(f"pod/{name}", status, namespace=namespace, subresource="status")

    def tick(self) -> None:
        for pod in self._client.get("pods", all_namespaces=True):
            meta = pod["metadata"]
            node = pod["spec"].get("nodeName")
            if not node or node in self._lost:
                continue
            with suppress(NotFoundError, ConflictError):
                if "deletionTimestamp" in meta:
                    options = {"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}}
                    self._client.request(
                        "DELETE", POD.path(meta["namespace"], meta["name"]), options
                    )
                elif "containerStatuses" not in pod["status"]:
                    status = {"metadata": {"uid": meta["uid"]}, "status": self._status(pod)}
                    self._client.patch(
                        f"pod/{meta['name']}",
                        status,
                        namespace=meta["namespace"],
                        subresource="status",
                    )
        publish_addresses(self._client)
        time.sleep(0.5)

    def _status(self, pod: Json) -> Json:
        now = format_time(time.time())  # noqa: TID251
        address = next(self._addresses)
        (container,) = pod["spec"]["containers"]
        phase = "Running"
        state = {"running": {"startedAt": now}}
        if container["image"].startswith("does-not-exist/"):
            message = f'failed to resolve reference "{container["image"]}": not found'
            phase = "Pending"
            state = {"waiting": {"reason": "ErrImagePull", "message": message}}
        elif pod["spec"]["restartPolicy"] == "Never":
            phase = "Succeeded"
            state = {"terminated": {"exitCode": 0, "startedAt": now, "finishedAt": now}}
        is_ready = phase == "Running"
        own = {
            "name": container["name"],
            "image": container["image"],
            "imageID": "",
            "restartCount": 0,
        }
        return {
            "phase": phase,
            "startTime": now,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "containerStatuses": [own | {"ready": is_ready, "state": state}],
        }
