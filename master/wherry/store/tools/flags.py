"""The flags that the commands of `wherry store` share."""

from pathlib import Path
from typing import Annotated, Final, Literal

from wherry.process.flags import FILE, Flag

SOCKET: Final = Path("/run/wherry/store.sock")
Socket = Annotated[Path, FILE, "Socket of a running member."]
WriteOut = Annotated[
    Literal["simple", "table", "json"], "Output format.", Flag("-w", "--write-out")
]
