"""The answer of `wherry why`, as text and as JSON. Pure.

What comes from users (names, labels, messages) stays text: control characters are escaped, so
that no object can write to the terminal of whoever asks about it.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from wherry.api import Json
from wherry.control.explanation import FINE, HINT, Ref, State, worst
from wherry.explain.views import Event
from wherry.process.text_table import format_columns

MAX_EVENTS: Final = 10
_LABELS: Final = {
    "sockets": "Sockets",
    "change": "Last change",
    "connection": "Connection",
    "output": "From the output",
}


@dataclass(frozen=True, slots=True)
class Table:
    """A table of details in a `wherry why` answer, shown only with `-v`.

    The title and the headings are single words, because they become JSON keys.
    """

    title: str
    head: tuple[str, ...]
    rows: Sequence[tuple[str | int, ...]]


@dataclass(frozen=True, slots=True)
class Evidence:
    """An observation that supports a `wherry why` answer, such as a recent change or a socket.

    The text never contains a log line or a Secret's value.
    """

    source: Literal["sockets", "change", "connection", "output"]
    text: str
    about: Ref | None = None
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """The explanation that `wherry why` gives for one object's state: cause, remedy, evidence.

    Attributes:
        about: The object.
        state: Never better than that of any of `because`.
        reason: A word for programs, such as `ErrImagePull`; `docs/why.md` lists them.
        cause: The rest of a sentence that begins with the object's name.
        helps: What the user can do, "" for nothing.
        next: Which component acts next, and on what it waits; "" where all is done.
        because: The objects that are the cause.
        details: Tables with all that is behind the answer.
        culprit: The object to repair, where that is another one and `because` does not name it.
        container: Of a pod, the container whose output may tell more.
        output: Lines that this container printed. No other field quotes them.
        evidence: What else was observed.
        checked: What was looked at, where the cause is not known.
        unchecked: What could not be looked at, and why.
        intended: An annotation marks this as intended, so `state` is `fine`.
        probe: The message of the Event about the container's failed probe.
        logs: The command that prints its output, if only that can tell the cause.
        so_far: What stays true of a `fine` cause if something else turns out to be wrong.
        command: The command in `helps`, where a cause of this answer may advise it too.
    """

    about: Ref
    state: State
    reason: str
    cause: str
    helps: str = ""
    next: str = ""
    because: tuple["Answer", ...] = ()
    details: tuple[Table, ...] = ()
    culprit: Ref | None = None
    container: str = ""
    output: tuple[str, ...] = ()
    evidence: tuple[Evidence, ...] = ()
    checked: tuple[str, ...] = ()
    unchecked: tuple[str, ...] = ()
    intended: bool = False
    probe: str = ""
    logs: str = ""
    so_far: str = ""
    command: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "state", worst(self.state, *(a.state for a in self.because)))

    @property
    def subject(self) -> str:
        """Return the object as kubectl names it, such as `pod/web`."""
        return str(self.about)


def deepest(answer: Answer) -> Answer:
    """Return the root cause: follow the first `because` about another object to its end."""
    others = (each for each in answer.because if each.about != answer.about)
    return next(map(deepest, others), answer)


def walk(answer: Answer) -> Iterator[Answer]:
    """Yield `answer` and, depth first, all the answers nested in its `because`."""
    yield answer
    for each in answer.because:
        yield from walk(each)


def event_table(events: Sequence[Event]) -> tuple[Table, ...]:
    """Return a tuple with the EVENTS table of the newest `events`; empty if there are none."""
    rows = [(e.date, e.reason, e.count or 1, e.message) for e in events[-MAX_EVENTS:]]
    return (Table("EVENTS", ("SEEN", "REASON", "COUNT", "MESSAGE"), rows),) if rows else ()


def format_text(answer: Answer, *, verbose: bool = False) -> str:
    """Return the answer as text that ends with a line feed."""
    return "\n".join(_lines(answer, answer, verbose=verbose)) + "\n"


def _lines(answer: Answer, whole: Answer, *, verbose: bool, indent: str = "") -> Iterator[str]:
    mark = "Intended: " if answer.intended else "Hint: " if _is_guess(answer) else ""
    yield f"{indent}{mark}{sentence(f'{answer.subject} {answer.cause}')}"
    yield from (f"{indent}{line}" for line in evidence_lines(answer))
    for cause in answer.because:
        yield from _lines(cause, whole, verbose=verbose, indent=f"{indent}  ")
    if answer.helps and not _is_advised(answer, whole):
        yield f"{indent}What helps: {sentence(answer.helps)}"
    if answer.next and not indent:
        yield f"{indent}What comes next: {sentence(answer.next)}"
    if verbose:
        for table in answer.details:
            yield ""
            yield from (f"{indent}{line}" for line in _table(table))


def _is_advised(answer: Answer, whole: Answer) -> bool:
    """Tell whether `answer`'s remedy can be omitted, since a deeper cause in `whole` gives it."""
    if answer.reason == "CreateContainerConfigError":
        lacking = (each for each in walk(whole) if each.reason in ("NotFound", "KeyNotFound"))
        words = re.split(r'[\s"/]', answer.cause)
        return any(each.helps and each.about.name in words for each in lacking)
    own = answer.command or answer.helps
    return any(own in (each.command, each.helps) for each in answer.because)


def _is_guess(answer: Answer) -> bool:
    return answer.state == HINT and all(each.state == FINE for each in answer.because)


def telling(answer: Answer) -> Evidence | None:
    """Return the evidence that says why a container fails, where `cause` says only that it does."""
    return next((each for each in answer.evidence if each.source in ("output", "connection")), None)


def output_lines(answer: Answer) -> Iterator[str]:
    """Yield printable lines for an answer's own container output."""
    if answer.output:
        yield f"Output of container {plain(answer.container)}:"
        yield from (f"  | {plain(line)}" for line in answer.output)


def evidence_lines(answer: Answer) -> Iterator[str]:
    """Yield printable lines for an answer's own container output, evidence and checks."""
    yield from output_lines(answer)
    for each in answer.evidence:
        yield f"{_LABELS[each.source]}: {sentence(each.text)}"
    if answer.checked:
        unless = ", unless the output tells it" if answer.output else ""
        yield f"The cause is not known{unless}. Checked: {sentence(', '.join(answer.checked))}"
    if answer.unchecked:
        yield f"Not checked: {sentence('; '.join(answer.unchecked))}"


def _table(table: Table) -> Iterator[str]:
    yield table.title
    rows = [table.head, *([plain(str(cell)) for cell in row] for row in table.rows)]
    yield from (f"  {line}".rstrip() for line in format_columns(rows, gap=3))


def sentence(text: str) -> str:
    """Escape `text` for the terminal, and add a full stop unless it ends like a sentence."""
    text = plain(text)
    return text if text.endswith((".", "!", "?")) else f"{text}."


def plain(text: str) -> str:
    """Return text on one line, with everything escaped that a terminal would not print."""
    return "".join(
        c if c.isprintable() else c.encode("unicode_escape").decode()
        for c in " ".join(text.split())
    )


def format_json(answer: Answer) -> str:
    """Return the answer as JSON in ASCII; tables become lists of objects."""
    return json.dumps(to_json(answer), indent=2) + "\n"


def ref_json(ref: Ref) -> Json:
    """Convert `ref` to a dict with an ObjectReference's apiVersion, kind, namespace, name, uid."""
    kind = {"apiVersion": ref.kind.api_version, "kind": ref.kind.kind}
    namespace = ref.namespace if ref.kind.namespaced else ""
    return kind | {"namespace": namespace, "name": ref.name, "uid": ref.uid}


def to_json(answer: Answer) -> Json:
    """Return the answer as `-o json` prints it."""
    return {
        "subject": answer.subject,
        "object": ref_json(answer.about),
        "state": answer.state,
        "reason": answer.reason,
        "cause": answer.cause,
        "culprit": ref_json(answer.culprit) if answer.culprit else None,
        "helps": answer.helps,
        "next": answer.next,
        "intended": answer.intended,
        "container": answer.container,
        "output": list(answer.output),
        "evidence": [
            {"source": e.source, "text": e.text, "object": ref_json(e.about) if e.about else None}
            for e in answer.evidence
        ],
        "checked": list(answer.checked),
        "unchecked": list(answer.unchecked),
        "because": [to_json(cause) for cause in answer.because],
        "details": {
            table.title.lower(): [
                dict(zip((name.lower() for name in table.head), row, strict=True))
                for row in table.rows
            ]
            for table in answer.details
        },
    }
