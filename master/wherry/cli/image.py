"""`wherry image load`: imports the container images of a `docker save` archive on nodes."""

import asyncio
from pathlib import Path
from typing import Annotated, Final

import click

from wherry.api.errors import UnavailableError
from wherry.cli.access import Access
from wherry.machine.image_archive import image_names, send_to_nodes, uncompressed
from wherry.process.flags import with_flags

_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.group("image")
def command() -> None:
    """Load container images onto nodes without a registry."""


@command.command()
@click.argument("file", type=_FILE)
@with_flags
def load(
    *,
    file: Path,
    node: Annotated[tuple[str, ...], "Only to this node; repeat for several."] = (),
    access: Access,
) -> None:
    """Load an archive of `docker save`, plain or gzipped, into all nodes."""
    config = access.load()
    with uncompressed(file) as archive:
        images = image_names(archive, file)

        def report(name: str, error: str) -> None:
            click.echo(f"{name}: {error or 'loaded ' + ', '.join(images)}", err=bool(error))

        errors = asyncio.run(send_to_nodes(config, archive, node, report))
    if failed := sum(map(bool, errors)):
        raise UnavailableError(f"{failed} of {len(errors)} nodes did not load {file}")
    if any(image.endswith(":latest") for image in images):
        click.echo("Pods pull the tag latest unless they say imagePullPolicy: IfNotPresent.")
