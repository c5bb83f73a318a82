"""Checks before a restore that no majority of the old cluster's masters is still running."""

import asyncio
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from wherry.machine.masters.cluster_file import FILE_NAME, ClusterFile, parse_cluster_file
from wherry.machine.masters.lists import read_masters
from wherry.machine.plan import at
from wherry.pki.tls import TlsFiles
from wherry.store.tools import old_cluster


def refuse_majority(directory: Path, saved: Mapping[str, bytes]) -> None:
    """Raise `ConfigError` if a majority of the old cluster answers.

    The directory may know masters that joined after the backup, and have newer certificates.

    Args:
        directory: The data directory to be restored; it need not exist.
        saved: The files of the backup.
    """
    lists = [parse_cluster_file(saved.get(FILE_NAME, b"")) or ClusterFile(())]
    if (directory / FILE_NAME).is_file():
        lists.append(read_masters(directory))
    endpoints = {at(m.address, one.ports["store-rpc"]) for one in lists for m in one.masters}
    with _saved_certificate(saved) as of_backup:
        certificates = [old_cluster.master_certificate(directory), *of_backup]
        answers = asyncio.run(old_cluster.ask(endpoints, certificates))
    if majority := old_cluster.majority_in(answers, len(endpoints)):
        raise old_cluster.refusal(majority)


@contextmanager
def _saved_certificate(saved: Mapping[str, bytes]) -> Iterator[list[TlsFiles]]:
    """Yield a list with the backup's TLS certificate as temporary files, which OpenSSL needs.

    The list is empty if the files cannot be written, as on a full disk.
    """
    with ExitStack() as stack:
        try:
            scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wherry-")))
            files = old_cluster.master_certificate(scratch)
            files.ca.parent.mkdir()
            for path in (files.cert, files.key, files.ca):
                path.write_bytes(saved.get(f"pki/{path.name}", b""))
        except OSError:
            found = []
        else:
            found = [files]
        yield found
