"""`wherry volume list --kept`, `restore --kept` and `erase`: the files of deleted volumes."""

import asyncio
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Annotated, Final

import click
import msgspec
import orjson

from wherry.api import Json, local_path
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnavailableError,
)
from wherry.api.kinds import NAMESPACE, PERSISTENT_VOLUME
from wherry.api.objects import Meta
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume
from wherry.api.quantity import format_size
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import (
    ALL_NAMESPACES,
    DISPLACED,
    KEEP,
    RESTORED_FROM,
    RESTORING,
    KeptVolume,
)
from wherry.cli.shared_flags import Cell, Yes, print_table
from wherry.cli.volume.import_export import POLL_S, monotonic, print_status
from wherry.cli.volume.listing import list_volumes
from wherry.cli.volume.options import with_cluster
from wherry.client.claim_hold import pods_of, read_claim
from wherry.client.kept_volumes import erase_kept, keeping_nodes, list_kept, restore_kept
from wherry.client.rest import RestApi
from wherry.explain.answer import printable_line
from wherry.process.flags import Argument, Command, Flag

_AT_ONCE: Final = 16
_DELETE_S: Final = 30.0


@dataclass(slots=True)
class _Listing:
    """The kept volumes of the nodes that answer, and the error of each other node."""

    volumes: list[KeptVolume] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def require_complete(self) -> None:
        if self.failures:
            raise UnavailableError(f"there may be more kept volumes: {'; '.join(self.failures)}")


async def _ask_nodes(api: RestApi, namespace: str) -> _Listing:
    found = _Listing()
    room = asyncio.Semaphore(_AT_ONCE)

    async def ask(node: str) -> None:
        try:
            async with room:
                found.volumes.extend(await list_kept(api, namespace, node))
        except (UnavailableError, StatusError) as error:
            found.failures.append(str(error))

    nodes = await keeping_nodes(api, namespace)
    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            tasks.create_task(ask(node))
    found.volumes.sort(key=lambda each: (each.namespace, each.claim, each.deleted_at))
    return found


async def _displaced_volumes(api: RestApi, namespace: str) -> dict[str, PersistentVolume]:
    """Return the PersistentVolumes that `wherry undo` has displaced, if the user may list any."""
    try:
        volumes = await list_volumes(api)
    except ForbiddenError:
        return {}
    return {
        name: each
        for name, each in volumes.items()
        if DISPLACED in each.metadata.annotations
        and each.status.phase == "Released"
        and namespace in (ALL_NAMESPACES, each.claim_key.partition("/")[0])
    }


async def _namespace_uid(api: RestApi, name: str) -> str:
    """Return a namespace's uid; "" if it is gone or cannot be read."""
    if name:
        with suppress(NotFoundError, ForbiddenError):
            return msgspec.json.decode(await api.get(NAMESPACE, name), type=Meta).metadata.uid
    return ""


def _state(kept: KeptVolume, namespace_uid: str) -> str:
    if not kept.volume:
        return "record unreadable"
    if kept.restored_into:
        return "restore unfinished"
    state = "displaced" if kept.displaced else "deleted"
    if kept.directory:
        state = "old directory"
    earlier = namespace_uid and kept.namespace_uid not in ("", namespace_uid)
    return f"{state}, earlier namespace" if earlier else state


def _printable(cell: str | Cell) -> str | Cell:
    return cell if isinstance(cell, Cell) else printable_line(cell) or "-"


async def print_kept(api: RestApi, namespace: str, output: str) -> None:
    """Print the kept and displaced volumes of a namespace, or of `ALL_NAMESPACES`."""
    found = await _ask_nodes(api, namespace)
    uids = {name: await _namespace_uid(api, name) for name in {v.namespace for v in found.volumes}}
    rows: list[list[str | Cell]] = [
        ["NAMESPACE", "ID", "CLAIM", "NODE", "USED", "SINCE", "EXPIRES", "STATE"]
    ]
    for kept in found.volumes:
        used = "-" if kept.size_bytes is None else format_size(kept.size_bytes)
        expires = "never" if kept.expires_at is None else format_time(kept.expires_at)
        when = [format_time(kept.deleted_at), expires, _state(kept, uids[kept.namespace])]
        rows.append(
            [
                kept.namespace,
                kept.id,
                kept.claim or kept.volume,
                kept.node,
                Cell(used, kept.size_bytes),
                *when,
            ]
        )
    for name, volume in (await _displaced_volumes(api, namespace)).items():
        notes = volume.metadata.annotations
        (where, _, claim) = volume.claim_key.partition("/")
        when = [notes[DISPLACED], "never", "displaced PV"]
        rows.append([where, name, claim, local_path.owner(notes), "", *when])
    first = 0 if namespace == ALL_NAMESPACES else 1
    if len(rows) > 1 or output == "json":
        print_table([[_printable(cell) for cell in row[first:]] for row in rows], output)
    elif not found.failures:
        print_status(f"No kept volumes in namespace {namespace}." if first else "No kept volumes.")
    found.require_complete()


def _manifest(name: str, kept: KeptVolume) -> Json:
    spec = {
        "storageClassName": kept.storage_class or "local-path",
        "accessModes": kept.access_modes or ["ReadWriteOnce"],
        "resources": {"requests": {"storage": kept.capacity or "1Gi"}},
    }
    return {"metadata": {"name": name}, "spec": spec}


def _choose(
    found: _Listing, namespace: str, claim: str, kept_id: str, annotations: Mapping[str, str]
) -> KeptVolume | None:
    """Return the files for a PVC that has these `annotations`; None if it is restored already."""
    if wanted := kept_id or annotations.get(RESTORING):
        fit = [each for each in found.volumes if each.id == wanted]
    else:
        fit = [each for each in found.volumes if each.claim == claim and not each.displaced]
    if len(fit) == 1:
        return fit[0]
    listing = f"'wherry volume list --kept -n {namespace}'"
    if fit:
        # The newest volume is not always the right one: a GitOps controller may have created the
        # PVC again after its deletion, and that PVC's volume is empty.
        raise ConfigError(f"PVC {claim} has {len(fit)} kept volumes: give an --id from {listing}")
    found.require_complete()
    if RESTORED_FROM in annotations and not wanted:
        return None
    if not wanted and any(each.claim == claim for each in found.volumes):
        raise ConfigError(
            f"PVC {claim} has only files that were set aside: give an --id from {listing}"
        )
    what = f"a volume {wanted}" if wanted else f"files of a deleted PVC {claim}"
    raise ConfigError(f"no node keeps {what}: see {listing}; --id also takes another PVC's files")


async def _release_displaced(
    api: RestApi, namespace: str, ids: Sequence[str]
) -> dict[str, tuple[str, str]]:
    """Turn the displaced PersistentVolumes among `ids` into old directories.

    Each PersistentVolume is deleted. The result has the node and the path of its directory, by the
    volume's name.
    """
    displaced = await _displaced_volumes(api, namespace) if ids else {}
    places = {}
    for name in filter(displaced.__contains__, ids):
        volume = displaced[name]
        node = local_path.owner(volume.metadata.annotations)
        if not node or volume.reclaimable:
            raise ConfigError(
                f"volume {name} is not a retained local-path volume: remove its spec.claimRef, "
                "and create a PVC with that volumeName"
            )
        pins = {"uid": volume.metadata.uid, "resourceVersion": volume.metadata.resource_version}
        options = orjson.dumps({"preconditions": pins})
        await api.request("DELETE", PERSISTENT_VOLUME.path(name=name), options)
        await _is_gone_in_time(api, name)
        places[name] = node, local_path.path_of(volume)
    return places


async def _refuse_part_of_set(api: RestApi, namespace: str, claims: Sequence[str]) -> None:
    """Refuse to replace the files of some of a pod's PVCs, while the others keep theirs."""
    others: set[str] = set()
    for name in claims:
        with suppress(NotFoundError):
            meta = (await read_claim(api, namespace, name)).metadata
            if RESTORING not in meta.annotations:  # else a restore is being repeated
                others.update(backup.own_annotations(meta).get(backup.SET, "").split(","))
                for pod in await pods_of(api, namespace, name):
                    others.update(each.partition("/")[2] for each in pod.claim_keys)
    if left := sorted(others - {"", *claims}):
        raise ConfigError(
            f"nothing was restored: PVC {', '.join(claims)} forms a set with {', '.join(left)}, "
            "and a database may not start on files of different times. Name all of them, or add "
            "--only"
        )


async def restore_claims(
    api: RestApi,
    namespace: str,
    claims: Sequence[str],
    ids: Sequence[str],
    *,
    replace: bool,
    only: bool,
    other_namespace: bool,
) -> None:
    """Give each of `claims` the kept files of its name, or those of its entry in `ids`."""
    if ids and len(ids) != len(claims):
        raise click.UsageError("give one --id for each PVC, in their order")
    try:
        with suppress(ForbiddenError):
            await api.get(NAMESPACE, namespace)
    except NotFoundError as error:
        raise ConfigError(
            f"namespace {namespace} is gone: create it, and add --other-namespace"
        ) from error
    scope = ALL_NAMESPACES if ids and other_namespace else namespace
    if replace and not only:
        await _refuse_part_of_set(api, namespace, claims)
    released = await _release_displaced(api, scope, ids)
    found = await _ask_nodes(api, scope)
    by_path = {(each.node, each.directory): each.id for each in found.volumes}
    ids = [by_path.get(released[each], each) if each in released else each for each in ids]
    wanted = []
    for claim, kept_id in zip_longest(claims, ids, fillvalue=""):
        annotations = {}
        with suppress(NotFoundError):
            annotations = (await read_claim(api, namespace, claim)).metadata.annotations
        if kept := _choose(found, namespace, claim, kept_id, annotations):
            wanted.append((kept, _manifest(claim, kept)))
        else:
            print_status(f"PVC {claim} has its kept files already")
    for failure in found.failures:
        print_status(f"warning: {failure}")
    await restore_kept(
        api, namespace, wanted, replace=replace, other_namespace=other_namespace, say=print_status
    )


@click.command(cls=Command)
@with_cluster
async def erase(
    api: RestApi,
    namespace: str,
    *,
    ids: Annotated[tuple[str, ...], Argument(metavar="ID...")],
    everywhere: Annotated[bool, "Look in all namespaces.", Flag("-A", "--all-namespaces")] = False,
    yes: Yes = False,
) -> None:
    """Erase the files that 'list --kept' shows. This cannot be undone."""
    scope = ALL_NAMESPACES if everywhere else namespace
    ids = tuple(dict.fromkeys(ids))
    found = await _ask_nodes(api, scope)
    displaced = await _displaced_volumes(api, scope)
    kept = {each.id: each for each in found.volumes}
    for name in ids:
        if each := kept.get(name):
            what = each.directory or f"files of PVC {each.namespace}/{each.claim}"
            print_status(f"{name}: {what} on node {each.node}")
        elif volume := displaced.get(name):
            if volume.spec.csi is None and PROVISIONED_BY not in volume.metadata.annotations:
                raise ConfigError(
                    f"nothing was erased: no provisioner can delete the static volume {name}. "
                    "Remove its files yourself, and delete the PersistentVolume"
                )
            print_status(f"{name}: the former volume of PVC {volume.claim_key}")
        else:
            found.require_complete()
            flag = "-A" if everywhere else f"-n {namespace}"
            raise ConfigError(
                f"nothing was erased: 'wherry volume list --kept {flag}' shows no ID {name}"
            )
    if not (yes or sys.stdin.isatty()):
        raise ConfigError("nothing was erased: add --yes")
    if not yes:
        click.confirm("Erase for good?", abort=True, err=True)
    for name in ids:
        if name in kept:
            done = await erase_kept(api, scope, kept[name])
        else:
            done = await _delete_volume(api, displaced[name])
        click.echo(f"erased {name}" if done else f"{name} is still being erased")


async def _delete_volume(api: RestApi, volume: PersistentVolume) -> bool:
    """Hand a Released volume to its provisioner, unless it has changed; tell whether it is gone."""
    meta = volume.metadata
    patch = {
        "metadata": {"resourceVersion": meta.resource_version, "annotations": {KEEP: "false"}},
        "spec": {"persistentVolumeReclaimPolicy": "Delete"},
    }
    await api.patch(PERSISTENT_VOLUME, meta.name, orjson.dumps(patch))
    return await _is_gone_in_time(api, meta.name)


async def _is_gone_in_time(api: RestApi, name: str) -> bool:
    deadline = monotonic() + _DELETE_S
    while monotonic() < deadline:
        try:
            await api.get(PERSISTENT_VOLUME, name)
        except NotFoundError:
            return True
        await asyncio.sleep(POLL_S)
    return False
