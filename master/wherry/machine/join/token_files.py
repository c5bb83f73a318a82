"""Keeps `tokens.csv` and `join.token` in step, recreating either one from the other. Pure.

    tokens.csv            join.token    what is written
    has a join token      missing       join.token, with that token
    has none              missing       a new token: a further line, and join.token
    missing               there         tokens.csv, with its token
    empty                 there         a new token: the old one may have been revoked
    has lines             there         nothing: an administrator may have removed its line

An empty `join.token` counts as missing.
"""

import re
from contextlib import suppress
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.join.join_token import ca_fingerprint, parse_token, pinned

TOKENS: Final = "tokens.csv"
JOIN: Final = "join.token"
_JOIN_ROW: Final = re.compile(
    r'^[ "]*(([a-z0-9]{6})\.[a-z0-9]{16})[ ",;\t]+system:bootstrap:\2\b', re.MULTILINE
)
_DELIMITER: Final = re.compile(r"^[^#\s,;][^,;\t\n]*([,;\t])", re.MULTILINE)
"""The delimiter, found as by the API server: spreadsheets also save semicolons and tabs."""


def complete(tokens: str | None, join: str, ca: bytes, fresh: str) -> dict[str, str]:
    """Return the new texts of `tokens.csv` and `join.token`, by name, for those that need one.

    Written in the order of the result, the files stay consistent if that is interrupted.

    Args:
        tokens: The text of `tokens.csv`, None if it is missing.
        join: That of `join.token`, "" if it is missing.
        ca: The authority's certificate, whose hash ends a join token.
        fresh: A new token, ID.SECRET.
    """

    def whole(bearer: str) -> str:
        return f"{bearer}.{ca_fingerprint(ca)}\n"

    had = None
    with suppress(ConfigError):
        had = parse_token(join.strip())
    if tokens is None and had is not None:
        return {TOKENS: _row(had.bearer, ",")} | _rehashed(had.ca_hash, ca, whole(had.bearer))
    if tokens is None or not tokens.strip():
        return {JOIN: whole(fresh), TOKENS: _row(fresh, ",")}
    if join.strip():
        return _rehashed(had.ca_hash, ca, whole(had.bearer)) if had else {}
    if found := _JOIN_ROW.search(tokens):
        return {JOIN: whole(found[1])}
    delimiter = _DELIMITER.search(tokens)
    row = _row(fresh, delimiter[1] if delimiter else ",")
    return {TOKENS: tokens.removesuffix("\n") + "\n" + row, JOIN: whole(fresh)}


def replaced(tokens: str, join: str, ca: bytes, bearer: str) -> dict[str, str]:
    """Return `tokens.csv` and `join.token` with `bearer` as the only join token.

    The lines of other users are kept.

    The arguments and the order of the result are those of `complete`.
    """
    old = [".".join(join.strip().split(".")[:2])] if join.strip() else []
    kept = [
        line
        for line in tokens.splitlines()
        if not _JOIN_ROW.match(line) and re.split(r"[,;\t]", line)[0].strip(' "') not in old
    ]
    delimiter = _DELIMITER.search(tokens)
    text = "".join(f"{line}\n" for line in kept) + _row(bearer, delimiter[1] if delimiter else ",")
    return {TOKENS: text, JOIN: f"{bearer}.{ca_fingerprint(ca)}\n"}


def _rehashed(ca_hash: str, ca: bytes, text: str) -> dict[str, str]:
    """Return `{join.token: text}` if no certificate in `ca` has `ca_hash` any more; else `{}`."""
    try:
        pinned(ca, ca_hash)
    except ConfigError:
        return {JOIN: text}
    return {}


def _row(bearer: str, delimiter: str) -> str:
    user = f"system:bootstrap:{bearer.partition('.')[0]}"
    return delimiter.join((bearer, user, user, '"system:bootstrappers"')) + "\n"
