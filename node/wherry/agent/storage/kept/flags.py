"""The flag `--keep-deleted-volumes`, which `wherry up` passes on to `wherry agent`."""

from typing import Annotated, Final

from wherry.process.flags import Flag, parse_minutes_or_off

_HOURS: Final = 24
DEFAULT_KEEP_S: Final = _HOURS * 3600
KeepSeconds = Annotated[
    int,
    "How long this node keeps the files of a deleted local-path volume. 0: not at all.",
    Flag(default=f"{_HOURS}h", metavar="DURATION", parse=parse_minutes_or_off),
]
