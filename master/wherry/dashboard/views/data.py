"""The keys and values of a ConfigMap or Secret, on its first tab."""

from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from typing import Final

from wherry.api import Json
from wherry.api.kinds import SECRET
from wherry.dashboard.extension import Subject
from wherry.dashboard.secret import HIDDEN, decode_values
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, button, card, facts, text

MAX_CHARACTERS: Final = 4000


async def show_data(session: Session, subject: Subject) -> None:
    """Draw the keys and values of a ConfigMap or Secret, and keep them current.

    A Secret's values are sent to the browser only after a click.
    """
    shown = subject.kind != SECRET

    def draw() -> None:
        values = sorted(_values(subject.obj, secret=subject.kind == SECRET))
        with place.clear():
            if values:
                with card("Data"):
                    facts(
                        (key, partial(_show, value) if shown else HIDDEN) for key, value in values
                    )
                    if subject.kind == SECRET and session.at is None:
                        button("Hide values" if shown else "Show values", toggle, look="quiet")

    def toggle() -> None:
        nonlocal shown
        shown = not shown
        draw()

    place = box("w-part")
    async with aclosing(subject.versions()) as versions:
        async for _ in versions:
            draw()


def _values(obj: Json, *, secret: bool) -> Iterator[tuple[str, str]]:
    strings, binary = ("stringData", "data") if secret else ("data", "binaryData")
    fields = decode_values(obj) if secret else obj
    yield from (fields.get(strings) or {}).items()
    for key, value in (fields.get(binary) or {}).items():
        yield key, f"(base64) {value}"


def _show(value: str) -> None:
    text(value[:MAX_CHARACTERS], "w-mono w-value", "div")
    if len(value) > MAX_CHARACTERS:
        text("The tab YAML has the rest.", "w-muted")
