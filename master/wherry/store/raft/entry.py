"""The type of a Raft log entry, and the type bytes of no-op and membership entries. Pure."""

from typing import Final

Entry = tuple[bytes, int, int]
"""A log entry in PySyncObj's form: (command, index, term)."""

NOOP: Final = b"\x01"
CONFIGURATION: Final = b"\x11"  # first byte of an entry that says who the members are
