"""Certificates and their keys on disk, replaced so that a crash at any line leaves a usable pair.

    NAME.key.next    made first: the key of the certificate that is being asked for
    NAME.crt.next    the certificate, when it came
    NAME.key         then both take the places of the old ones,
    NAME.crt         the key first

`finish_replacement` finishes what was interrupted; it is called before a pair is used or renewed.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from wherry.pki.certificates import create_key, is_valid_for_subject
from wherry.pki.node_subjects import LOCAL_NAMES
from wherry.pki.request import certificate_matches_key, signed_by
from wherry.pki.subject import KeyPair, Subject
from wherry.process.files import atomic_write, sync_directory

PRIVATE = 0o600


class FileWriter(Protocol):
    """The signature of `atomic_write`, so that a caller can supply another file writer."""

    def __call__(self, path: Path, data: bytes, *, mode: int = 0o644) -> None:
        """Replace the file at `path` with `data` atomically."""
        ...


class KeyPairFiles:
    """The certificate and key files (`NAME.crt`, `NAME.key`) in a directory, replaced crash-safely.

    Args:
        directory: Holds the files.
        write: Writes a file.
        rename: Gives a file its final name.
    """

    def __init__(
        self,
        directory: Path,
        *,
        write: FileWriter = atomic_write,
        rename: Callable[[Path, Path], object] = Path.replace,
    ) -> None:
        self.directory = directory
        self._write = write
        self._rename = rename

    def path(self, name: str, end: str) -> Path:
        """Return the path of the file `<name>.<end>`, such as `admin.crt` or `admin.key.next`."""
        return self.directory / f"{name}.{end}"

    def read(self, name: str, end: str = "crt") -> bytes:
        """Return the content of the file `<name>.<end>`, or b"" if it does not exist."""
        try:
            return self.path(name, end).read_bytes()
        except FileNotFoundError:
            return b""

    def is_valid(self, name: str, subject: Subject, ca: bytes, *, now_s: float) -> bool:
        """Tell whether the certificate `name` matches its key and `subject`, and `ca` signed it.

        The certificate must be valid at `now_s`. It may lack the loopback names: the signer leaves
        them out of a node's certificate, since the API servers have them.
        """
        signed = replace(subject, hosts=tuple(h for h in subject.hosts if h not in LOCAL_NAMES))
        return self.is_usable(name, ca, now_s=now_s) and any(
            is_valid_for_subject(self.read(name), s, now_s=now_s, left_days=0)
            for s in (subject, signed)
        )

    def is_usable(self, name: str, ca: bytes, *, now_s: float) -> bool:
        """Tell whether the certificate `name` has its key, is from `ca`, and valid at `now_s`."""
        certificate = self.read(name)
        return (
            bool(certificate)
            and certificate_matches_key(certificate, self.read(name, "key"))
            and signed_by(certificate, ca, now_s=now_s)
        )

    def next_key(self, name: str) -> bytes:
        """Return the private key for the next certificate of `name`, creating it if needed.

        It is kept in `NAME.key.next`, and stays the same until `install`.
        """
        key = self.read(name, "key.next")
        if not key:
            key = create_key()
            self._write(self.path(name, "key.next"), key, mode=PRIVATE)
        return key

    def install(self, name: str, certificate: bytes) -> None:
        """Replace the pair `name` with `certificate` and the key that `next_key` returned."""
        self._write(self.path(name, "crt.next"), certificate)
        self.finish_replacement(name)

    def replace(self, name: str, pair: KeyPair) -> None:
        """Replace the certificate and key files of `name` with the locally issued `pair`."""
        self._write(self.path(name, "key.next"), pair.key, mode=PRIVATE)
        self.install(name, pair.certificate)

    def finish_replacement(self, name: str) -> None:
        """Finish an interrupted replacement of the pair `name`, by renaming its `.next` files.

        Nothing happens if no replacement was under way.
        """
        certificate = self.read(name, "crt.next")
        if not certificate:
            return
        if certificate_matches_key(certificate, self.read(name, "key.next")):
            self._rename(self.path(name, "key.next"), self.path(name, "key"))
        if certificate_matches_key(certificate, self.read(name, "key")):
            self._rename(self.path(name, "crt.next"), self.path(name, "crt"))
        else:
            self.path(name, "crt.next").unlink(missing_ok=True)
        sync_directory(self.directory)
