"""An entry of the Raft log, and the first bytes of those that are no command. Pure."""

from typing import Final

Entry = tuple[bytes, int, int]
"""A log entry in PySyncObj's form: (command, index, term)."""

NOOP: Final = b"\x01"
CONFIGURATION: Final = b"\x11"  # first byte of an entry that says who the members are
