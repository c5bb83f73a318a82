"""What mypy makes of the client's results.

`scripts/check` checks this file, and nothing runs it.
"""

from dataclasses import dataclass
from typing import assert_type

from wherry.api import Object
from wherry.client import AsyncClient, Client


@dataclass
class Settings:
    data: dict[str, str]


async def results(client: Client, other: AsyncClient) -> None:
    assert_type(client.get("cm/a"), Object)
    assert_type(client.get("cm/a", as_type=Settings), Settings)
    assert_type(client.list("cm", as_type=Settings), list[Settings])
    assert_type(client.wait("pod/a", "condition=Ready"), Object)
    assert_type(client.wait("pods", labels={"app": "web"}), list[Object])
    assert_type(client.exec("a", ["ls"]).stdout, bytes)
    assert_type(client.logs("a", tail_lines=1), str)
    assert_type(await other.get("cm/a", as_type=Settings), Settings)
    client.patch("cm/a", {}, type="smart")  # type: ignore[arg-type]
