"""Why a PersistentVolumeClaim gives its pods no volume, by the binder's own checks. Pure."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from msgspec import structs

from wherry.api import local_path
from wherry.api.errors import ForbiddenError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, STORAGE_CLASS
from wherry.api.objects import Meta
from wherry.api.objects.storage import (
    NO_PROVISIONER,
    SELECTED_NODE,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
)
from wherry.api.times import parse_time
from wherry.api.volume_match import candidates, is_free, mismatch
from wherry.control.explanation import BROKEN, FINE, WAITING, Ref
from wherry.explain.answer import Answer, event_table
from wherry.explain.deletion import users_of
from wherry.explain.reader import CachedReader
from wherry.explain.views import Event, Pod

_PATIENCE_S: Final = 120.0
"""A provisioner that has said nothing for so long is taken to be absent."""
_MAX_VOLUMES: Final = 2
_CREATE: Final = "create a PersistentVolume of the claim's class, size and access modes"


def broken_claims(pod: Pod, reader: CachedReader) -> tuple[Answer, ...]:
    """Return answers for the pod's PersistentVolumeClaims that exist but are broken."""
    names = filter(None, (volume.claim_name(pod.metadata) for volume in pod.spec.volumes))
    namespace = pod.metadata.namespace
    claims = (
        reader.permitted(PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim, n, namespace)
        for n in names
    )
    answers = (explain_claim(claim, reader) for claim in claims if claim is not None)
    return tuple(answer for answer in answers if answer.state == BROKEN)


def explain_claim(claim: PersistentVolumeClaim, reader: CachedReader) -> Answer:
    """Say why a claim is not bound, or why no node can use its volume."""
    events = tuple(reader.events(claim.metadata))
    about, name = Ref.of(PERSISTENT_VOLUME_CLAIM, claim.metadata), claim.spec.volume_name
    if claim.status.phase == "Lost":
        helps = "create the volume again, or delete the claim and create a new one"
        answer = Answer(about, BROKEN, "VolumeLost", f"has lost its volume {name}", helps)
    elif claim.status.phase == "Bound":
        answer = _bound(about, name, reader)
    else:
        answer = _answer_from_events(about, events)
        with suppress(ForbiddenError):
            answer = _pending(about, claim, events, reader)
    return replace(answer, details=event_table(events))


def _bound(about: Ref, name: str, reader: CachedReader) -> Answer:
    with suppress(ForbiddenError):
        volume = reader.one(PERSISTENT_VOLUME, PersistentVolume, name)
        wanted = volume.spec.node_affinity.required if volume else None
        if (
            volume
            and wanted
            and not any(wanted.matches(n.metadata) for n in reader.all(NODE, Meta))
        ):
            ref = Ref.of(PERSISTENT_VOLUME, volume.metadata)
            terms = (
                e
                for term in wanted.node_selector_terms
                for e in (*term.match_expressions, *term.match_fields)
            )
            said = ", ".join(f"{e.key} {e.operator} {'|'.join(e.values)}".strip() for e in terms)
            return Answer(
                about,
                BROKEN,
                "VolumeNodeNotFound",
                f"is bound to {ref}, whose nodeAffinity ({said}) matches no node",
                "bring that node back. If its data is lost, delete the claim and then its pod",
                culprit=ref,
            )
    return Answer(about, FINE, "Bound", f"is bound to volume {name}")


def _answer_from_events(about: Ref, events: Sequence[Event]) -> Answer:
    if not events:
        helps = "see whether the controller manager runs (kubectl get componentstatuses)"
        cause = "waits for a volume, and no controller has said anything about it"
        return Answer(about, WAITING, "ClaimPending", cause, helps)
    last = events[-1]
    failed = last.type == "Warning" or last.reason == "FailedBinding"
    return Answer(
        about, BROKEN if failed else WAITING, "ClaimPending", f"waits for a volume: {last.message}"
    )


def _pending(
    about: Ref, claim: PersistentVolumeClaim, events: Sequence[Event], reader: CachedReader
) -> Answer:
    name = claim.class_name
    found = reader.one(STORAGE_CLASS, StorageClass, name) if name else None
    volumes = reader.all(PERSISTENT_VOLUME, PersistentVolume)
    if named := claim.spec.volume_name:
        near = _misfits(claim, [v for v in volumes if v.metadata.name == named])
        return _no_volume(about, "", near) if near else _answer_from_events(about, events)
    near = _misfits(claim, [v for v in volumes if v.class_name == name or is_free(v)])
    fits = bool(candidates(claim, volumes))
    if name and found is None and not fits:
        ref, helps = (
            Ref(STORAGE_CLASS, name),
            "name one that exists (kubectl get storageclass), or create it",
        )
        cause = f"waits for a volume: there is no StorageClass {name}"
        return Answer(about, BROKEN, "StorageClassNotFound", cause, helps, culprit=ref)
    if not fits and (found is None or found.provisioner == NO_PROVISIONER):
        why = f"its class {name} has no provisioner" if name else "it has no StorageClass"
        return _no_volume(about, why, near)
    if found is None:
        return _answer_from_events(about, events)
    answer = _answer_from_events(about, events)
    if not fits or found.waits_for_consumer:
        answer = _provisioned(about, claim, found, events, reader)
    return _beside_volume(answer, claim, volumes)


def _beside_volume(
    answer: Answer, claim: PersistentVolumeClaim, volumes: Sequence[PersistentVolume]
) -> Answer:
    """Extend `answer` if a free PersistentVolume would fit but for its `storageClassName`.

    The claim may have been given the default StorageClass unintentionally.
    """
    for volume in (
        each for each in volumes if is_free(each) and each.class_name != claim.class_name
    ):
        spec = structs.replace(claim.spec, storage_class_name=volume.class_name)
        if candidates(structs.replace(claim, spec=spec), [volume]):
            name = f"persistentvolume/{volume.metadata.name}"
            cause = (
                f'{answer.cause}. {name} would fit, but has class "{volume.class_name}", and the '
                f'claim "{claim.class_name}"'
            )
            helps = (
                f'for {name}, create the claim anew with storageClassName: "{volume.class_name}"'
            )
            return replace(
                answer, cause=cause, helps="; or, ".join(filter(None, (answer.helps, helps)))
            )
    return answer


def _provisioned(
    about: Ref,
    claim: PersistentVolumeClaim,
    of: StorageClass,
    events: Sequence[Event],
    reader: CachedReader,
) -> Answer:
    meta, provisioner, told = claim.metadata, of.provisioner, _answer_from_events(about, events)
    if of.waits_for_consumer and SELECTED_NODE not in meta.annotations:
        users = [pod for pod in users_of(meta, reader) if not pod.finished]
        if waiting := [pod for pod in users if not pod.spec.node_name]:
            return replace(
                told,
                state=WAITING,
                reason="WaitForFirstConsumer",
                culprit=Ref.of(POD, waiting[0].metadata),
            )
        if users:
            helps = "let the scheduler place the pod: use a nodeSelector instead of nodeName"
            return replace(told, state=BROKEN, reason="WaitForFirstConsumer", helps=helps)
        helps = f"create a pod that uses it: class {of.metadata.name} binds only then"
        return replace(told, state=WAITING, reason="WaitForFirstConsumer", helps=helps)
    old = reader.now - parse_time(meta.creation_timestamp or "1970-01-01T00:00:00Z") > _PATIENCE_S
    own = provisioner in (local_path.PROVISIONER, local_path.RANCHER_PROVISIONER)
    silent = (
        old
        and not own
        and all(
            e.reason == "ExternalProvisioning" or e.reason.startswith("WaitFor") for e in events
        )
    )
    if provisioner.startswith("kubernetes.io/") or silent:
        ref = Ref.of(STORAGE_CLASS, of.metadata)
        return Answer(
            about,
            BROKEN,
            "ProvisionerNotFound",
            f"waits for a volume: {ref} names the provisioner {provisioner}, which does not answer in this cluster",
            "install that provisioner, or create the claim anew with another class (kubectl get storageclass)",
            culprit=ref,
        )
    return told


def _no_volume(about: Ref, why: str, near: Sequence[tuple[str, str]]) -> Answer:
    said = (
        "; ".join(cause for cause, _ in near[:_MAX_VOLUMES]) or "there is no free PersistentVolume"
    )
    cause = f"gets no volume: {why}, and {said}" if why else f"gets no volume: {said}"
    return Answer(about, BROKEN, "NoMatchingVolume", cause, near[0][1] if near else _CREATE)


def _misfits(
    claim: PersistentVolumeClaim, volumes: Sequence[PersistentVolume]
) -> list[tuple[str, str]]:
    """Return (cause, remedy) for each PersistentVolume that cannot be bound to `claim`.

    Volumes of the claim's StorageClass come first, and among them those that are not bound.
    """
    ordered = sorted(
        volumes,
        key=lambda v: (
            v.class_name != claim.class_name,
            v.status.phase == "Bound",
            v.metadata.name,
        ),
    )
    return [found for volume in ordered if (found := _misfit(claim, volume))]


def _misfit(claim: PersistentVolumeClaim, volume: PersistentVolume) -> tuple[str, str] | None:
    name, has, wants = volume.metadata.name, volume.spec, claim.spec
    subject = f"persistentvolume/{name}"
    if volume.status.phase == "Released":
        patch = '{"spec":{"claimRef":null}}'
        helps = f"if the new claim may have the old data: kubectl patch pv {name} -p '{patch}'"
        return f"{subject} is Released: it still names the deleted claim {volume.claim_key}", helps
    if has.claim_ref is not None and not volume.names(claim.metadata):
        return f"{subject} belongs to the claim {volume.claim_key}", _CREATE
    why = mismatch(volume, claim)
    compared = {
        "small": (has.capacity.get("storage"), wants.resources.requests.get("storage")),
        "storageClassName": (f'class "{volume.class_name}"', f'"{claim.class_name}"'),
        "volumeMode": (has.volume_mode, wants.volume_mode),
        "accessMode": (",".join(has.access_modes), ",".join(wants.access_modes)),
    }
    helps = "correct the volume, or create the claim anew so that they agree"
    for word, (offered, asked) in compared.items():
        if word in why:
            return f"{subject} has {offered}, while the claim asks for {asked}", helps
    if not why and wants.selector and not wants.selector.compiled().matches(volume.metadata.labels):
        why = "its labels do not match the claim's selector"
    return (f"{subject} does not fit: {why}", helps) if why else None
