"""Waits for a Secret that a new custom object is about to write. Pure.

One commit often brings a database and its client. Until the operator has written the Secret
`db-app` for the Cluster `db`, the client's pod cannot start, and nobody should create that Secret.
"""

import re
from dataclasses import replace
from typing import Final

from wherry.api.kinds import SECRET
from wherry.control.explanation import BROKEN, WAITING, Ref
from wherry.explain.answer import Answer, walk_answers
from wherry.explain.foreign.dependencies import find_secret_writer, possible_secret_writers
from wherry.explain.foreign.statements import parse_date
from wherry.explain.owners import meta_of
from wherry.explain.reader import CachedReader

_NEW_S: Final = 120.0
_LACKING: Final = re.compile(r'secrets? "([^"]+)" not found')


def wait_for_expected_secrets(answer: Answer, reader: CachedReader) -> Answer:
    """Call `waiting` whatever in a new object's tree is broken only for lack of such a Secret."""
    is_lacking = answer.state == BROKEN and any(map(_lacking_secret, walk_answers(answer)))
    return _lower(answer, reader) if is_lacking and _is_new(answer.about, reader) else answer


def _lower(answer: Answer, reader: CachedReader) -> Answer:
    if answer.state != BROKEN:
        return answer
    below = tuple(_lower(each, reader) for each in answer.because)
    if (secret := _lacking_secret(answer)) and (maker := _new_maker(secret, reader)):
        helps = f"wait: {maker} is new, and may be about to write {secret}"
        return replace(answer, state=WAITING, helps=helps, fix=None, because=below)
    is_inherited = answer.reason in (
        "Progressing",
        "Starting",
        "Scheduling",
        "Running",
        "NoEndpoints",
        "BrokenReference",
        "BackendNotReady",
    )
    state = WAITING if is_inherited and below != answer.because else answer.state
    return replace(answer, state=state, because=below)


def _lacking_secret(answer: Answer) -> Ref | None:
    if (answer.about.kind, answer.reason) == (SECRET, "NotFound"):
        return answer.about
    is_of_pod = answer.reason in ("CreateContainerConfigError", "FailedMount")
    named = _LACKING.search(answer.cause) if is_of_pod else None
    return Ref(SECRET, named[1], answer.about.namespace) if named else None


def _new_maker(secret: Ref, reader: CachedReader) -> Ref | None:
    if writer := find_secret_writer(secret, reader):
        return writer if _is_new(writer, reader) else None
    alike = possible_secret_writers(secret, reader)
    return next((each for each in alike if _is_new(each, reader)), None)


def _is_new(ref: Ref, reader: CachedReader) -> bool:
    meta = meta_of(ref, reader)
    return meta is not None and reader.now - (parse_date(meta.creation_timestamp) or 0) < _NEW_S
