"""Finds other copies of a PVC's files, before `wherry why` advises giving them up.

Pure but for its reader.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote, urlencode

import msgspec

from wherry.api.errors import ForbiddenError
from wherry.api.kinds import NAMESPACE, PERSISTENT_VOLUME_CLAIM, POD
from wherry.api.log_search import ALL_PODS
from wherry.api.objects import Meta, ObjectMeta
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import KeptReply, KeptVolume
from wherry.explain.deletion import pods_using_pvc
from wherry.explain.reader import CachedReader, UnavailableEvidence

_NAMED_CLAIM: Final = re.compile(r"annotate --overwrite pvc ([-.a-z0-9]+) -n ([-a-z0-9]+) ")


@dataclass(frozen=True, slots=True)
class OtherCopies:
    """What could replace a PVC's lost files.

    Attributes:
        ways: Each names a copy and the command that restores it, the newest copy first.
        is_complete: Every node has answered.
    """

    ways: Sequence[str]
    is_complete: bool

    def advice(self, claim: ObjectMeta, last_resort: str) -> str:
        """Continue "If its data is lost, "; `last_resort` gives the data up."""
        if self.ways:
            return f"restore {'; or '.join(self.ways)}"
        if self.is_complete:
            return f"no node keeps other files of it and it has no backup, so {last_resort}"
        listing = f"wherry volume list --kept -n {claim.namespace}"
        return f"look for other files of it with '{listing}'. Without any, {last_resort}"


def find_other_copies(claim: ObjectMeta, reader: CachedReader) -> OtherCopies:
    """Ask the nodes for their files of a PVC, and read the time of its last backup."""
    kept, is_complete = _list_kept(claim.namespace, reader)
    found = []
    if newest := _newest_files(claim, kept):
        found.append((newest.deleted_at, _describe_kept(claim, newest, kept, reader)))
    notes = backup.own_annotations(claim)
    if saved_at := backup.time_of(notes.get(backup.LAST)):
        named = f"{claim.name} -n {claim.namespace}"
        way = f"its backup of {format_time(saved_at)}: wherry volume restore {named}"
        if backup.has_only_dumps(claim):
            way += f" --empty, and load the dump that 'wherry volume dump {named} FOLDER' fetches"
        found.append((saved_at, way))
    return OtherCopies([way for _, way in sorted(found, reverse=True)], is_complete)


def describe_copies_elsewhere(message: str, node: str, reader: CachedReader) -> str:
    """Return a sentence if another node has the newest files of the PVC in an agent's `message`.

    That agent knows only its own disk.
    """
    if not (named := _NAMED_CLAIM.search(message)):
        return ""
    claim = reader.get_if_permitted(PERSISTENT_VOLUME_CLAIM, Meta, named[1], named[2])
    kept = _list_kept(named[2], reader)[0]
    newest = _newest_files(claim.metadata, kept) if claim else None
    if claim is None or newest is None or newest.node == node:
        return ""
    way = _describe_kept(claim.metadata, newest, kept, reader)
    return f". The newest copy is on another node, so restore {way}"


def _newest_files(claim: ObjectMeta, kept: Sequence[KeptVolume]) -> KeptVolume | None:
    """Prefer the PVC's own files to those of an earlier PVC of its name."""
    named = [each for each in kept if each.claim == claim.name and not each.restored_into]

    def rank(entry: KeptVolume) -> tuple[bool, float]:
        return entry.has_belonged_to(claim.uid), entry.deleted_at

    return max(named, key=rank, default=None)


def _describe_kept(
    claim: ObjectMeta, chosen: KeptVolume, kept: Sequence[KeptVolume], reader: CachedReader
) -> str:
    """Name kept files and their restore, for the whole set if that node has files of each PVC."""
    names = set(backup.own_annotations(claim).get(backup.SET, "").split(","))
    with suppress(ForbiddenError):
        for pod in pods_using_pvc(claim, reader):
            names.update(each.claim_name(pod.metadata) for each in pod.spec.volumes)
    others = sorted(names - {"", claim.name})
    near = [each for each in kept if each.node == chosen.node and not each.restored_into]
    newest = {each.claim: each for each in sorted(near, key=lambda each: each.deleted_at)}
    is_whole = all(name in newest for name in others)
    entries = [chosen, *(newest[name] for name in others if is_whole)]
    words = [each.claim for each in entries]
    words += ["-n", claim.namespace, "--kept", "--replace"]
    words += [f"--id {each.id}" for each in entries]
    if not is_whole:
        words.append("--only")
    namespace = reader.get_if_permitted(NAMESPACE, Meta, claim.namespace)
    if namespace and any(each.namespace_uid != namespace.metadata.uid for each in entries):
        words.append("--other-namespace")
    what = f"the files of {format_time(chosen.deleted_at)} that node {chosen.node} keeps"
    return f"{what}: wherry volume restore {' '.join(words)}"


def _list_kept(namespace: str, reader: CachedReader) -> tuple[list[KeptVolume], bool]:
    def ask(**query: str) -> KeptReply | None:
        path = f"{POD.path(quote(namespace, safe=''), ALL_PODS, 'exec')}?{urlencode(query)}"
        node = query.get("node", "")
        raw = reader.request_evidence("kept", "POST", path, namespace=namespace, node=node)
        with suppress(msgspec.DecodeError):
            if not isinstance(raw, UnavailableEvidence):
                return msgspec.json.decode(raw, type=KeptReply)
        return None

    if reader.is_past or (nodes := ask(kept="nodes")) is None:
        return [], False
    replies = [ask(kept="list", node=name) for name in nodes.nodes]
    return [each for reply in replies if reply for each in reply.volumes], None not in replies
