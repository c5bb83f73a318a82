"""The names of a master's token files, and the join token that 0.6.0 kept in one of them. Pure."""

import re
from typing import Final

TOKENS: Final = "tokens.csv"
JOIN: Final = "join.token"
STANDING: Final = "wherry.io/join-token"
"""The label of the Secrets that masters create for their `join.token`."""
_JOIN_ROW: Final = re.compile(r'[ "]*([a-z0-9]{6})\.[a-z0-9]{16}[ ",;\t]+system:bootstrap:\1\b')


def without_join_tokens(tokens: str) -> str:
    """Return the text of a `tokens.csv` without its join tokens, which would never expire.

    Releases up to 0.6.0 wrote one, so it is in their backups too. Other lines stay as they are.
    """
    return "".join(line for line in tokens.splitlines(keepends=True) if not _JOIN_ROW.match(line))
