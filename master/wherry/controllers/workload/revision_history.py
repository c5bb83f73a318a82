"""The pod templates that a DaemonSet or StatefulSet has had, as ControllerRevisions. Pure.

    spec.template --same as in--> a ControllerRevision: its number becomes the highest
                  --new---------> a new one, named after the template's hash

As with a Deployment's ReplicaSets, a revision is found by comparing templates and never by name, so
a template that comes back (`kubectl rollout undo`) finds its old revision again. kubectl reads and
applies `data`, which is a strategic merge patch of the owner.
Source: kubernetes `pkg/controller/history` and `pkg/controller/daemon/update.go`.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import orjson

from wherry.api import Json
from wherry.api.kinds import CONTROLLER_REVISION, Kind
from wherry.api.objects import ObjectMeta
from wherry.control.framework import Action, Create, Patch, controller_reference
from wherry.control.guarded import delete
from wherry.controllers.views import ControllerRevision
from wherry.controllers.workload.template import find_matching_template, template_hash

POD_REVISION: Final = "controller-revision-hash"
"""The pod label that names the revision from which the pod was made."""
_LONGEST_PREFIX: Final = 223
_NOT_COPIED: Final = "kubectl.kubernetes.io/last-applied-configuration"


@dataclass(frozen=True, slots=True)
class RevisionHistory:
    """The ControllerRevisions of one DaemonSet or StatefulSet, split by template.

    Attributes:
        current: The newest revision of the owner's template; None if none was made yet.
        same: All revisions of that template: somebody may have made a second one by hand.
        old: The revisions of other templates, the oldest first.
    """

    current: ControllerRevision | None
    same: Sequence[ControllerRevision]
    old: Sequence[ControllerRevision]

    @property
    def next_revision_number(self) -> int:
        """Return the highest number among the old revisions, plus one."""
        return max((r.revision for r in self.old), default=0) + 1


def split_revisions(
    template: Mapping[str, Any], revisions: Sequence[ControllerRevision]
) -> RevisionHistory:
    """Split `revisions` into those that hold the pod `template` and the older ones."""
    ordered = sorted(revisions, key=_revision_sort_key)
    same, _ = find_matching_template(template, ordered, revision_template)
    return RevisionHistory(same[-1] if same else None, same, [r for r in ordered if r not in same])


def _revision_sort_key(revision: ControllerRevision) -> tuple[int, str, str]:
    meta = revision.metadata
    return revision.revision, meta.creation_timestamp or "", meta.name


def revision_template(revision: ControllerRevision) -> Json:
    """Return the pod template that a revision holds."""
    template: Json = (revision.data.get("spec") or {}).get("template") or {}
    return {key: value for key, value in template.items() if key != "$patch"}


def revision_name(owner: ObjectMeta, template: Mapping[str, Any], collision_count: int) -> str:
    """Return the name for a new ControllerRevision: the owner's name and the template's hash."""
    return f"{owner.name[:_LONGEST_PREFIX]}-{template_hash(template, collision_count)}"


def ensure_current_revision(
    kind: Kind,
    owner: ObjectMeta,
    template: Mapping[str, Any],
    history: RevisionHistory,
    *,
    hash_label: str,
    collision_count: int,
) -> Action | None:
    """Return the write that gives `template` the newest ControllerRevision; None if it has it.

    Args:
        kind: Kind of the owner.
        owner: Its metadata.
        template: Its pod template.
        history: `split_revisions` of the same template.
        hash_label: The label under which revisions of this kind carry their hash.
        collision_count: From the owner's status.
    """
    current = history.current
    if current is not None:
        if current.revision >= history.next_revision_number:
            return None
        meta = current.metadata
        return Patch(
            CONTROLLER_REVISION,
            meta.namespace,
            meta.name,
            {"revision": history.next_revision_number},
            uid=meta.uid,
            revision=meta.resource_version,
        )
    labels = (template.get("metadata") or {}).get("labels") or {}
    # Go clients compare the bytes of `data` with their own encoding, whose keys are sorted.
    patch = {"spec": {"template": {**template, "$patch": "replace"}}}
    body = {
        "apiVersion": CONTROLLER_REVISION.api_version,
        "kind": CONTROLLER_REVISION.kind,
        "metadata": {
            "name": revision_name(owner, template, collision_count),
            "namespace": owner.namespace,
            "labels": {**labels, hash_label: template_hash(template, collision_count)},
            "annotations": {k: v for k, v in owner.annotations.items() if k != _NOT_COPIED},
            "ownerReferences": [controller_reference(kind, owner)],
        },
        "data": orjson.loads(orjson.dumps(patch, option=orjson.OPT_SORT_KEYS)),
        "revision": history.next_revision_number,
    }
    return Create(CONTROLLER_REVISION, owner.namespace, body)


def prune_old_revisions(
    history: RevisionHistory, in_use: Collection[str], limit: int
) -> list[Action]:
    """Return deletions of the oldest unused ControllerRevisions beyond `revisionHistoryLimit`.

    Args:
        history: The owner's revisions.
        in_use: Names of revisions that pods were made from, which stay and do not count.
        limit: How many others may stay; a negative limit keeps all.
    """
    if limit < 0:
        return []
    unused = [r.metadata for r in history.old if r.metadata.name not in in_use]
    return [
        delete(CONTROLLER_REVISION, meta)
        for meta in unused[: max(0, len(unused) - limit)]
        if not meta.deleting
    ]
