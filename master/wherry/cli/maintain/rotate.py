"""`wherry rotate`: replaces the join token, the ServiceAccount signing key or the CA."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Literal

import click

from wherry.api.duration import parse_duration
from wherry.api.errors import ConfigError
from wherry.cli.access import DataDir
from wherry.client.clock import SystemClock
from wherry.machine.directory import default_directory
from wherry.machine.rotation.run import Options, Rotation, opened
from wherry.machine.rotation.steps import Credential, Step
from wherry.process.flags import Flag, Group

_Timeout = Annotated[
    str,
    "Give up after waiting so long for one machine; the rotation can be continued. 0s: never.",
    Flag(metavar="DURATION"),
]
_Force = Annotated[
    bool, "Abort even in a later step. The old and the new credential may then both work."
]


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyFlags:
    """The flags of `wherry rotate service-account` and `ca`, which wait for nodes and pods."""

    data_dir: DataDir = None
    timeout: _Timeout = "0s"
    skip_node: Annotated[
        tuple[str, ...], "Do not wait for this node; repeat for each.", Flag(metavar="NAME")
    ] = ()
    grace: Annotated[
        str,
        "How long pods get to read their new files. client-go reads its token once a minute.",
        Flag(metavar="DURATION"),
    ] = "90s"
    until: Annotated[
        Literal["trust", "switch", "renew"] | None,
        "Stop after this step, while the old and the new credential both work.",
    ] = None

    def options(self) -> Options:
        """Convert the flags to the `Options` of a rotation, with durations in seconds."""
        return Options(
            skipped=self.skip_node,
            grace_s=_seconds("--grace", self.grace),
            until=Step(self.until) if self.until else None,
            timeout_s=_seconds("--timeout", self.timeout),
        )


@click.group("rotate", cls=Group)
def command() -> None:
    """Replace a credential of the running cluster; run it on any master.

    A rotation that was interrupted goes on when the same command is run again.
    """


@command.command("token")
def token(data_dir: DataDir = None, timeout: _Timeout = "0s") -> None:
    """Replace the join token, and revoke the tokens made by 'wherry token create'."""
    options = Options(timeout_s=_seconds("--timeout", timeout))
    _run(data_dir, lambda rotation: rotation.run(Credential.TOKEN, options))


@command.command("service-account")
def service_account(flags: KeyFlags) -> None:
    """Replace the key that signs ServiceAccount tokens."""
    options = flags.options()
    _run(flags.data_dir, lambda rotation: rotation.run(Credential.SERVICE_ACCOUNT, options))


@command.command("ca")
def ca(flags: KeyFlags) -> None:
    """Replace the certificate authority, and with it admin.kubeconfig."""
    options = flags.options()
    _run(flags.data_dir, lambda rotation: rotation.run(Credential.CA, options))


@command.command("abort")
def abort(*, data_dir: DataDir = None, force: _Force = False) -> None:
    """Abort a rotation that is still in its first step; a later step needs --force."""
    _run(data_dir, lambda rotation: rotation.abort(force=force))


def _seconds(flag: str, text: str) -> float:
    try:
        seconds = parse_duration(text)
    except ValueError as error:
        raise ConfigError(f"{flag}: {error}") from error
    if seconds < 0:
        raise ConfigError(f"{flag}: {text} is negative")
    return seconds


def _run(data_dir: Path | None, work: Callable[[Rotation], Awaitable[None]]) -> None:
    directory = (data_dir or default_directory()).absolute()
    logging.disable(logging.WARNING)  # the clients warn of each restart that the rotation makes

    async def main() -> None:
        async with opened(
            directory, click.echo, clock=SystemClock(), rng=SystemRandom()
        ) as rotation:
            await work(rotation)

    try:
        asyncio.run(main())
    except KeyboardInterrupt:
        raise ConfigError("interrupted; the same command continues the rotation") from None
