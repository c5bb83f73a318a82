"""Checks before a restore that the old cluster has no majority, and no newer credentials."""

import asyncio
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import SystemRandom

from wherry.api.errors import ConfigError, WherryError
from wherry.machine.masters.cluster_file import FILE_NAME, ClusterFile, parse_cluster_file
from wherry.machine.masters.lists import read_masters
from wherry.machine.plan import at
from wherry.pki.tls import TlsFiles
from wherry.store import retired
from wherry.store.retired import Fingerprints
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.probe import Found, NotFound
from wherry.store.tools import old_cluster


def old_masters(directory: Path, saved: Mapping[str, bytes]) -> ClusterFile:
    """Return the masters that the files of the backup, or the directory to be restored, know.

    The directory need not exist. It may know masters that joined after the backup.
    """
    first = parse_cluster_file(saved.get(FILE_NAME, b"")) or ClusterFile(())
    later = read_masters(directory) if (directory / FILE_NAME).is_file() else first
    masters = {master.address: master for master in (*first.masters, *later.masters)}
    unique = {master.name: master for master in masters.values()}
    return ClusterFile(tuple(unique.values()), first.flags)


def ask_old_masters(directory: Path, saved: Mapping[str, bytes]) -> Fingerprints:
    """Return the retired credentials that the living masters know.

    They are asked with the certificates of both the backup and the directory.

    Raises:
        ConfigError: a majority of them answers, one has an authority that neither knows, or one
            stops answering.
    """
    lists = [parse_cluster_file(saved.get(FILE_NAME, b"")) or ClusterFile(())]
    if (directory / FILE_NAME).is_file():
        lists.append(read_masters(directory))
    endpoints = {at(m.address, one.ports["store-rpc"]) for one in lists for m in one.masters}
    with _saved_certificate(saved) as of_backup:
        certificates = [TlsFiles.of(directory, "apiserver"), *of_backup]
        answers = asyncio.run(old_cluster.ask(endpoints, certificates))
        if majority := old_cluster.majority_in(answers, len(endpoints)):
            raise old_cluster.refusal(majority)
        if newer := [where for where, one in answers.items() if one is NotFound.OTHER_AUTHORITY]:
            raise ConfigError(
                f"the master at {', '.join(newer)} has another authority than this backup, which "
                "would bring back the certificates that a 'wherry rotate ca' has revoked; nothing "
                "was changed. Restore on that master with --keep-credentials, or take a newer "
                "backup. --force goes on anyway"
            )
        living = [where for where, one in answers.items() if isinstance(one, Found)]
        return asyncio.run(_retired_at(living, certificates))


async def _retired_at(endpoints: Sequence[str], certificates: Sequence[TlsFiles]) -> Fingerprints:
    found: Fingerprints = {}
    for endpoint in endpoints:
        *others, network = old_cluster.networks_of(certificates)
        for other in others:
            if isinstance(await old_cluster.probe_patiently(endpoint, other), Found):
                network = other  # its certificate is accepted
        store = StoreClient([endpoint], network, SystemRandom(), timeout_s=old_cluster.PATIENCE_S)
        try:
            found |= await retired.read(store, serializable=True)
        except WherryError as error:
            raise ConfigError(
                f"cannot ask the master at {endpoint} for revoked credentials: {error}; nothing "
                "was changed. Try again, or stop that master"
            ) from error
        finally:
            await store.close()
    return found


@contextmanager
def _saved_certificate(saved: Mapping[str, bytes]) -> Iterator[list[TlsFiles]]:
    """Yield a list with the backup's TLS certificate as temporary files, which OpenSSL needs.

    The list is empty if the files cannot be written, as on a full disk.
    """
    with ExitStack() as stack:
        try:
            scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wherry-")))
            files = TlsFiles.of(scratch, "apiserver")
            files.ca.parent.mkdir()
            for path in (files.cert, files.key, files.ca):
                path.write_bytes(saved.get(f"pki/{path.name}", b""))
        except OSError:
            found = []
        else:
            found = [files]
        yield found
