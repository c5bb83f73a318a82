"""`wherry secrets-encrypt`: brings a master's disk in line with the encryption configuration."""

import asyncio
import mmap
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import SystemRandom
from typing import Annotated

import click

from wherry.api.errors import ConfigError
from wherry.api.kinds import SECRET
from wherry.api.text import read_text
from wherry.apiserver.encryption.config import REGISTRY, Encryption
from wherry.apiserver.encryption.providers import describe, prefix_of
from wherry.apiserver.encryption.rewrite import rewrite, stale_in_file, stale_values
from wherry.client.grpc_api import GrpcApi
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.directory import default_directory
from wherry.machine.masters.cluster_file import FILE_NAME, parse_cluster_file
from wherry.machine.plan import at
from wherry.process.flags import DIRECTORY, FILE, with_flags
from wherry.store.kv import CompactedError, Range
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.net import Sockets


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """Where the configuration and the master's files are."""

    encryption_provider_config: Annotated[Path, FILE, "The file that the API servers run with."]
    data_dir: Annotated[Path | None, DIRECTORY, "That of 'wherry up' on this master."] = None
    snapshot_dir: Annotated[
        Path | None,
        click.Path(exists=True, file_okay=False, path_type=Path),
        "That of 'wherry up', if it was given one.",
    ] = None

    @property
    def directory(self) -> Path:
        """Return the data directory."""
        return (self.data_dir or default_directory()).absolute()

    @property
    def snapshots(self) -> Path:
        """Return the directory of scheduled snapshots."""
        return (self.snapshot_dir or self.directory / "snapshots").absolute()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReencryptFlags(Flags):
    """Backups are deleted only on request."""

    delete_snapshots: Annotated[
        bool, "Also delete the saved snapshots that hold values in clear or with an old key."
    ] = False


@click.group("secrets-encrypt")
def command() -> None:
    """Encrypt stored Secrets, and check that none is in clear on disk. Run it on each master."""


@command.command()
@with_flags(Flags)
def status(flags: Flags) -> None:
    """List what is stored in clear or with an old key; exit with 1 if anything is."""
    raise SystemExit(asyncio.run(_run(flags)))


@command.command()
@with_flags(ReencryptFlags)
def reencrypt(flags: ReencryptFlags) -> None:
    """Rewrite objects, compact history, replace the store's files, and then do as 'status'."""
    raise SystemExit(asyncio.run(_run(flags)))


async def _run(flags: Flags) -> int:
    encryption, socket = (
        Encryption(flags.encryption_provider_config),
        flags.directory / "store.sock",
    )
    if not os.access(socket, os.W_OK):
        raise ConfigError(
            f"cannot use {socket}: run this on a master, with the user and --data-dir of 'wherry up'"
        )
    store = StoreClient([f"unix://{socket}"], Sockets(), SystemRandom())
    try:
        member = await store.status()
        if isinstance(flags, ReencryptFlags):
            await _reencrypt(flags.directory, member.name, store, encryption)
        current = Counter([prefix_of(kv.value) async for kv in stale_values(store, encryption)])
    finally:
        await store.close()
    found = {"current objects": current, **dict(_files(flags, encryption))}
    for place, counts in found.items():
        for prefix, count in sorted(counts.items()):
            click.echo(f"{place}: {count} {describe(prefix)}")
    if any(found.values()):
        click.echo(
            "Not done. 'wherry secrets-encrypt reencrypt' rewrites objects and the store's files; "
            "with --delete-snapshots it deletes such snapshots. Delete other copies yourself."
        )
        return 1
    wanted = describe(encryption.wanted(BUILT_IN[SECRET].prefix()))
    click.echo(f"Done: in {flags.directory / 'store'} and {flags.snapshots} every value is stored")
    click.echo(f"as the configuration asks, and every Secret {wanted}.")
    if others := [name for name in member.members if name != member.name]:
        click.echo(f"The other masters have files of their own: run this on {', '.join(others)}.")
    return 0


async def _reencrypt(
    directory: Path, name: str, store: StoreClient, encryption: Encryption
) -> None:
    cluster, pki = parse_cluster_file(read_text(directory / FILE_NAME).encode()), directory / "pki"
    own = [master for master in cluster.masters if master.name == name] if cluster else []
    if cluster is None or not own:
        raise ConfigError(f"{directory / FILE_NAME} does not list the master {name}")
    api = GrpcApi(
        [at(own[0].address, cluster.ports["grpc"])],
        ca=pki / "ca.crt",
        cert=pki / "admin.crt",
        key=pki / "admin.key",
        rng=SystemRandom(),
    )
    try:
        click.echo(f"Objects rewritten: {await rewrite(store, api, encryption)}.")
    finally:
        await api.close()
    revision = (await store.range(Range(REGISTRY))).revision
    with suppress(CompactedError):
        await store.compact(revision)
    click.echo(f"History compacted to revision {revision}.")
    await store.purge()
    click.echo(f"Log and snapshots of the store on {name} replaced.")


def _files(flags: Flags, encryption: Encryption) -> Iterator[tuple[str, Counter[bytes]]]:
    """Search the store's files, the copies that a recovery has set aside, and saved snapshots."""
    delete = isinstance(flags, ReencryptFlags) and flags.delete_snapshots
    stores = {path.resolve() for path in flags.directory.glob("store*")}
    saved = {flags.snapshots.resolve(), (flags.directory / "snapshots").resolve()} - stores
    try:
        for path in sorted(f for d in stores | saved if d.is_dir() for f in d.iterdir()):
            counts = _search(path, encryption)
            if counts and delete and path.parent in saved and ".snap" in path.suffixes:
                path.unlink()
                click.echo(f"Deleted {path}.")
            else:
                yield str(path), counts
    except OSError as error:
        raise ConfigError(f"cannot check {error.filename}: {error.strerror}") from error


def _search(path: Path, encryption: Encryption) -> Counter[bytes]:
    if path.is_dir() or not path.stat().st_size:
        return Counter()
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        return stale_in_file(data, encryption)
