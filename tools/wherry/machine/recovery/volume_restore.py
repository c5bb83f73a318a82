"""The second half of `wherry install --restore`: the running cluster gets its volumes back.

A node that still answers has newer files than any backup, so its claims are left alone. The others
get the taint by which Kubernetes knows a node that is shut down, and their claims come to this
machine. A node that was only switched off loses nothing by that: its directories stay.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import orjson

from wherry.addons.backup.views import BackupClusterView, is_node_usable, pods_by_claim
from wherry.api import Json, kinds, local_path
from wherry.api.errors import ConfigError, NotFoundError, UnavailableError
from wherry.api.kinds import Kind
from wherry.api.objects import Decoder, Node, Pod
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.api import Api
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.machine.recovery.backup_secrets import write_secrets
from wherry.machine.recovery.file import RecoveryFile
from wherry.machine.settings.last_start import last_settings

OUT_OF_SERVICE: Final = "node.kubernetes.io/out-of-service"
_ANSWER_S: Final = 10.0
_LOOK_S: Final = 1.0
_NODE_LOOKS: Final = 180
_decode_task: Final = Decoder(backup.BackupTask)


async def restore_volumes(
    recovery: RecoveryFile,
    directory: Path,
    say: Callable[[str], None],
    *,
    keep_nodes: bool,
    pulls_images: bool = True,
) -> None:
    """Restore the backed-up claims of this node and of lost nodes, and wait for all of them.

    Raises:
        ConfigError: some were not restored.
    """
    settings = last_settings(directory)
    here = settings.name
    address = settings.address
    async with RestApi(load(directory / "admin.kubeconfig")) as api:
        await write_secrets(api, recovery, {})  # the owner may have moved the location
        others = [n for n in await _list_objects(api, kinds.NODE) if n["metadata"]["name"] != here]
        trust = ssl.create_default_context(cafile=directory / "pki" / "ca.crt")
        trust.check_hostname = False
        answers = await asyncio.gather(*(_is_agent_alive(node, address, trust) for node in others))
        spared = set()
        for node, alive in zip(others, answers, strict=True):
            name = node["metadata"]["name"]
            if alive or keep_nodes:
                spared.add(name)
                say(f"node {name} {('answers, and ' if alive else '')}keeps its pods and PVCs")
            else:
                await _taint_out_of_service(api, node)
                back = f"kubectl taint node {name} {OUT_OF_SERVICE}-"
                say(
                    f"node {name} does not answer: its PVCs are restored here. When it is back: "
                    f"{back}"
                )
        tasks = []
        await _wait_for_node(api, here)
        world = await _read_cluster_state(api)
        for key, claim in world.claims.items():
            meta = claim.metadata
            volume = world.bound_volume(claim)
            if volume is None or world.node_with_files(volume) in spared:
                continue
            if backup.has_only_dumps(meta) and backup.LAST in meta.annotations:
                if local_path.owner(volume.metadata.annotations):
                    await _annotate_pvc(
                        api,
                        meta.namespace,
                        meta.name,
                        backup.EMPTIED,
                        format_time(SystemClock().now()),
                    )
                named = f"{meta.name} -n {meta.namespace}"
                say(
                    f"PVC {key} has only dumps: run 'wherry volume restore {named} --empty', "
                    f"and load the dump that 'wherry volume dump {named} FOLDER' fetches"
                )
            elif volume.metadata.annotations.get(backup.SAVED) == meta.uid:
                if not pulls_images:
                    raise ConfigError(
                        "the cluster runs, and no PVC is restored, because this machine cannot "
                        "pull images: run this command again with --registry-mirror HOST:PORT"
                    )
                body = backup.task_body("Restore", meta.name, node=here, ifMissing=True)
                made = await api.create(backup.BACKUP_TASK, orjson.dumps(body), meta.namespace)
                tasks.append(_decode_task(made))
            else:
                allow = f"{meta.name} -n {meta.namespace} {backup.ALLOW_EMPTY}=true"
                say(
                    f"PVC {key} has no backup with files. To start without: "
                    f"kubectl annotate pvc {allow}"
                )
        say(f"wait for the backups of {len(tasks)} PVCs")
        restored = [await _await_restore_task(api, task, say) for task in tasks]
        for task in tasks:  # an agent may have asked first, but the owner has asked too
            await _annotate_pvc(
                api, task.metadata.namespace, task.spec.claim, backup.REFILLED, None
            )
    if not all(restored):
        raise ConfigError(
            f"the cluster runs, and {restored.count(False)} PVCs are not restored; their pods "
            "wait: fix the cause, and run this command again"
        )


async def _list_objects(api: Api, kind: Kind) -> list[Json]:
    return [orjson.loads(item) for item in (await api.list(kind)).items]


async def _annotate_pvc(api: Api, namespace: str, claim: str, key: str, value: str | None) -> None:
    patch = orjson.dumps({"metadata": {"annotations": {key: value}}})
    await api.patch(kinds.PERSISTENT_VOLUME_CLAIM, claim, patch, namespace)


async def _wait_for_node(api: Api, name: str) -> None:
    """Wait until this machine's Node is Ready; if it stays otherwise, the tasks say so."""
    for _ in range(_NODE_LOOKS):
        with suppress(NotFoundError, UnavailableError):
            if is_node_usable(Decoder(Node)(await api.get(kinds.NODE, name))):
                return
        await asyncio.sleep(_LOOK_S)


async def _read_cluster_state(api: Api) -> BackupClusterView:
    async def list_by_key(kind: Kind, view: Any) -> dict[str, Any]:
        return {it.metadata.key: it for it in map(Decoder(view), (await api.list(kind)).items)}

    claims = await list_by_key(kinds.PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim)
    volumes = await list_by_key(kinds.PERSISTENT_VOLUME, PersistentVolume)
    users = pods_by_claim((await list_by_key(kinds.POD, Pod)).values())
    return BackupClusterView(claims, volumes, await list_by_key(kinds.NODE, Node), users, {})


async def _is_agent_alive(node: Json, own_address: str, trust: ssl.SSLContext) -> bool:
    """Tell whether a node's agent is alive, by a TLS connection to its kubelet port.

    Heartbeats cannot tell, since they would not reach a master at a new address.
    """
    status = node.get("status", {})
    port = status.get("daemonEndpoints", {}).get("kubeletEndpoint", {}).get("Port")
    for each in status.get("addresses", ()):
        if port and each["type"] == "InternalIP" and each["address"] != own_address:
            with suppress(OSError):  # also a timeout, and a certificate of another cluster
                async with asyncio.timeout(_ANSWER_S):
                    _, writer = await asyncio.open_connection(each["address"], port, ssl=trust)
                writer.transport.abort()
                return True
    return False


async def _taint_out_of_service(api: Api, node: Json) -> None:
    """Taint a lost node `node.kubernetes.io/out-of-service`, which removes and repels pods."""
    taints = [each for each in node["spec"].get("taints", ()) if each["key"] != OUT_OF_SERVICE]
    taints.append({"key": OUT_OF_SERVICE, "value": "nodeshutdown", "effect": "NoExecute"})
    await api.patch(
        kinds.NODE, node["metadata"]["name"], orjson.dumps({"spec": {"taints": taints}})
    )


async def _await_restore_task(
    api: Api, task: backup.BackupTask, say: Callable[[str], None]
) -> bool:
    meta = task.metadata
    said = ""
    claim = f"PVC {meta.namespace}/{task.spec.claim}"
    while not task.ended:
        await asyncio.sleep(_LOOK_S)
        with suppress(UnavailableError):
            task = _decode_task(await api.get(backup.BACKUP_TASK, meta.name, meta.namespace))
        if task.status.message not in ("", said):
            say(f"{claim}: {(said := task.status.message)}")
    for warning in task.status.warnings:
        say(f"warning: {warning}")
    return task.status.phase == "Succeeded"
