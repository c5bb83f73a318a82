"""The Backups page: PersistentVolumeClaims with their nodes, pods and last backups."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError
from wherry.api.objects import Pod
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.dashboard.extension import Page
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import Cell, badge, box, card, heading, link, state, table, text
from wherry.explain.reader import CachedReader

MAX_ROWS: Final = 500
_NAMED_PODS: Final = 2


@dataclass(frozen=True, slots=True)
class _Volume:
    claim: PersistentVolumeClaim
    node: str
    pods: Sequence[str]
    concern: str


def _read(namespace: str, reader: CachedReader, *, backups: bool) -> Iterator[_Volume]:
    users = defaultdict(list)
    with suppress(ForbiddenError):
        for pod in reader.all(k.POD, Pod, namespace):
            for volume in pod.spec.volumes:
                if not pod.finished:
                    users[pod.metadata.namespace, volume.claim_name(pod.metadata)].append(pod)
    for claim in reader.all(k.PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim, namespace):
        pods = users[claim.metadata.namespace, claim.metadata.name]
        yield _Volume(
            claim,
            ", ".join(sorted({pod.spec.node_name for pod in pods} - {""})),
            [pod.metadata.name for pod in pods],
            ". ".join(each.cause for each in backup.findings(claim, reader.now)) if backups else "",
        )


async def _volumes(session: Session) -> None:
    with heading("Backups"):
        pass
    place = box("w-part")
    backups = backup.BACKUP_TASK.qualified in session.cluster.kinds

    async def read() -> list[_Volume]:
        return await session.read(
            lambda reader: [*_read(session.namespace, reader, backups=backups)]
        )

    async with aclosing(session.poll(read)) as results:
        async for volumes in results:
            with place.clear(), card(flush=True):
                _show(session, volumes, backups=backups)


def _show(session: Session, volumes: Sequence[_Volume], *, backups: bool) -> None:
    if not volumes:
        state("storage", "No PVCs")
        return
    worst_first = sorted(volumes, key=lambda volume: not volume.concern)
    head = (
        "Claim",
        "Namespace",
        "Status",
        "Pods",
        "Their node",
        "Last backup",
        "Size",
        "Files",
        "Verified",
    )
    table(head, (_row(session, volume) for volume in worst_first[:MAX_ROWS]))
    if len(volumes) > MAX_ROWS:
        text(f"{len(volumes) - MAX_ROWS} more: choose a namespace.", "w-more w-muted")
    if not backups:
        text(
            "Nothing backs up these volumes: start the masters with --enable backup.",
            "w-more w-muted",
        )


def _row(session: Session, volume: _Volume) -> Sequence[Cell]:
    claim, meta = volume.claim, volume.claim.metadata
    notes = meta.annotations
    pods = ", ".join(volume.pods[:_NAMED_PODS])
    if len(volume.pods) > _NAMED_PODS:
        pods += f" and {len(volume.pods) - _NAMED_PODS} more"
    return (
        partial(
            link, meta.name, session.url_of(k.PERSISTENT_VOLUME_CLAIM, meta.name, meta.namespace)
        ),
        meta.namespace,
        partial(badge, claim.status.phase, "fine" if claim.bound else "waiting"),
        pods,
        volume.node,
        partial(text, volume.concern, "w-broken") if volume.concern else backup.last_text(notes),
        *backup.size_texts(notes),
        backup.verified_text(notes),
    )


VOLUMES: Final = Page(
    "/volumes",
    "Backups",
    "backup",
    _volumes,
    "Data",
    past=True,
    offered=lambda cluster: cluster.is_wherry,
    allowed=lambda session: session.may("list", k.PERSISTENT_VOLUME_CLAIM, session.namespace),
)
