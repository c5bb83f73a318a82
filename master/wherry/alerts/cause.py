"""Turns a problem of `wherry why -A` into an alert's text, hiding Secret values. Pure.

A program may print its password, and a failed probe may quote it. So whatever the Secrets of the
object's namespace hold is hidden, wherever it stands in the text.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

import msgspec

from wherry.alerts.decide import Cause
from wherry.alerts.message import shortened
from wherry.api.kinds import POD, SECRET
from wherry.control.explanation import Ref
from wherry.explain.answer import Answer, evidence_lines, plain, sentence, walk
from wherry.explain.evidence import with_evidence
from wherry.explain.owners import owners
from wherry.explain.reader import CachedReader
from wherry.explain.survey import Problem

SOURCE: Final = "objects"
HIDDEN: Final = "(hidden)"
MIN_SECRET: Final = 4
"""The shortest value of a Secret that is hidden in messages; a shorter one would match ordinary
words."""
_NAMED: Final = 3
_NOT_READ: Final = "type!=helm.sh/release.v1"


class _Values(msgspec.Struct):
    data: Mapping[str, bytes] = {}


def cause_of(problem: Problem, reader: CachedReader, *, logs: bool) -> Cause:
    """Turn a `wherry why` problem into the cause of an alert, with Secret values hidden.

    With `logs`, the text includes the container's last log lines.
    """
    answer = with_evidence(problem.answer, reader)
    ref = answer.culprit or answer.about
    workload = [ref, *owners(ref, reader)][-1]
    title = title_of(workload)
    lines = [line for each in walk(answer) for line in _lines(each, logs=logs)]
    names = " ".join([title, *(f"{each.subject} {each.container}" for each in walk(answer))])
    text = "\n".join([*lines, *_affected(problem)])
    for namespace in sorted({each.about.namespace for each in walk(answer)} - {""}):
        for word in _secret_words_in(namespace, reader):
            # The user name `postgres` would hide which Deployment is meant, and a name is no secret.
            if word not in names:
                text = text.replace(word, HIDDEN)
    body = shortened(text)
    return Cause(SOURCE, problem.key, title, body, ref.namespace, str(workload), answer.reason)


def title_of(ref: Ref) -> str:
    """Return the alert title for the object `ref`: its namespace, kind and name."""
    return plain(f"{ref.namespace}: {ref}" if ref.namespace else str(ref))


def _lines(answer: Answer, *, logs: bool) -> Iterator[str]:
    yield sentence(f"{answer.subject} {answer.cause}")
    if answer.helps:
        yield f"What helps: {sentence(answer.helps)}"
    yield from evidence_lines(answer if logs else replace(answer, output=()))


def _affected(problem: Problem) -> Iterator[str]:
    others = [plain(str(ref)) for ref in problem.affected if ref.kind != POD]
    named = others[:_NAMED]
    if len(others) > _NAMED:
        named.append(f"{len(others) - _NAMED} more")
    if pods := len(problem.affected) - len(others):
        other = "other " if problem.answer.about.kind == POD else ""
        named.append(f"{pods} {other}pod" if pods == 1 else f"{pods} {other}pods")
    if named:
        yield f"Affects {', '.join(named)}."


def _secret_words_in(namespace: str, reader: CachedReader) -> list[str]:
    def read() -> list[str]:
        secrets = reader.raw(SECRET, namespace, _NOT_READ)
        decoded = (msgspec.json.decode(raw, type=_Values) for raw in secrets)
        return secret_words(value for secret in decoded for value in secret.data.values())

    return reader.once(("secret words", namespace), read)


def secret_words(values: Iterable[bytes]) -> list[str]:
    """Return the strings from Secret `values` to hide in alert messages, longest first.

    They are each line, the value of a `key=value` or `key: value` line, and the password in a URL.
    """
    found = set()
    for value in values:
        for line in value.decode(errors="replace").splitlines():
            found.add(line)
            setting = re.split(r"[=:]", line, maxsplit=1)[-1].strip(" \t\"',")
            if len(setting) >= 2 * MIN_SECRET:  # not the `true` of a configuration file
                found.add(setting)
            found.update(_passwords(line))
    words = {word for word in map(plain, found) if len(word) >= MIN_SECRET}
    return sorted(words, key=lambda word: (-len(word), word))


def _passwords(line: str) -> Iterator[str]:
    """Yield what stands between `://USER:` and each `@`; one pattern for both would be quadratic."""
    for before in line.split("@")[:-1]:
        if user := re.search(r"://[^:/]*:", before):
            yield before[user.end() :]
