"""The records in a backup about a master and the start of its `wherry up`. Pure."""

from typing import Final

import msgspec

FORMAT: Final = 1
LAST_START: Final = "last-start.json"
UNFINISHED: Final = "restore.unfinished"
"""The marker file of a running `wherry restore`; a start meanwhile would begin another cluster,
or mix two."""
BEFORE_UPGRADE: Final = "before-upgrade.tar"
"""The archive that `wherry install` saves. It has keys, so it is not among the snapshots."""
OUTSIDE: Final = "files"
"""/etc/wherry/encryption.yaml is saved as files/etc/wherry/encryption.yaml."""
Flags = dict[str, str | bool | list[str]]
"""Flags of `wherry up` as the keys and values of its `--config`."""


class LastStart(msgspec.Struct, frozen=True, rename="camel"):
    """A start of `wherry up`.

    Attributes:
        flags: Those that were given, in any way, and always `name` and `address`.
        directory: Where the data directory was.
        working_directory: What relative paths in the flags refer to.
    """

    flags: Flags
    directory: str
    working_directory: str


class Contents(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The table of contents of a backup.

    Attributes:
        release: Of the Wherry that wrote it.
        saved_at: In seconds since 1970.
        name, address: Of the master.
        directory: Its data directory.
        flags: Of its `wherry up`; the files that they name have absolute paths.
        all_flags: False if only those of `cluster.yaml` and `machine.yaml` were known.
        named: For each path that a flag names, itself or through a file, its name in the archive.
        referring: Names of the files that hold such paths.
    """

    format: int = FORMAT
    release: str
    saved_at: int
    name: str
    address: str
    directory: str
    flags: Flags
    all_flags: bool
    named: dict[str, str]
    referring: tuple[str, ...]
