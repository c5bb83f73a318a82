"""The recovery file with a cluster's backup location and passwords, and its two Secrets.

Any password of a restic repository opens all of it, so a location holds two repositories:

    LOCATION/volumes    pods write it, so the nodes get its password
    LOCATION/masters    the masters' archive with all keys; no pod names its Secret
"""

import hmac
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.yaml_text import encode_all
from wherry.machine.backup.archive_key import archive_key
from wherry.machine.data_directory import ARCHIVE_FOLDER
from wherry.process.config_file import read_config

PASSWORD: Final = "RESTIC_PASSWORD"  # noqa: S105
ARCHIVE: Final = f"{ARCHIVE_FOLDER}/wherry.tar"
"""Where the masters' archive lies in the data directory while it is sent."""
_MAX_BYTES: Final = 1 << 16
_HOST: Final = r"(?:\w[\w.-]*|\[[0-9a-fA-F:]+\])"
_USER: Final = r"(?:\w[\w.-]*@)?"
_FORMS: Final = {
    "s3:https://HOST/BUCKET": rf"s3:(?:https?://)?{_HOST}(?::\d+)?/[^/\s]\S*",
    "sftp:USER@HOST:/PATH": rf"sftp:{_USER}\w[\w.-]*:.+|sftp://{_USER}{_HOST}(?::\d+)?/.+",
    "rest:https://USER:PASSWORD@HOST/PATH": rf"rest:https?://(?:[^/\s]+@)?{_HOST}(?::\d+)?(?:/\S*)?",
    "/PATH of a mounted share": r"/[^:\n]+",
}
_HEAD: Final = """\
# Wherry's recovery file. It opens every backup, and so every key and Secret of the cluster.
# Keep it away from the cluster's machines. On an empty one: sudo wherry install --restore FILE
# The archives of 'wherry backup' are encrypted with this key, which follows from mastersPassword:
# {key}
"""


class RecoveryFile(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The content of a recovery file: a cluster's backup location and restic passwords.

    Attributes:
        cluster: The uid of the namespace kube-system, which a restore keeps.
        location: As restic names a repository; "" if the file only opens archives.
        access: Variables and files that the location demands, by their keys in the Secrets.
    """

    cluster: str
    location: str
    masters_password: str
    volumes_password: str
    access: dict[str, str] = {}

    @property
    def masters_secret_data(self) -> dict[str, bytes]:
        """The Secret data (repository, password, access) for the masters' restic repository."""
        return self._secret_data("masters", self.masters_password)

    @property
    def volumes_secret_data(self) -> dict[str, bytes]:
        """The Secret data (repository, password, access) for the volumes' restic repository."""
        return self._secret_data("volumes", self.volumes_password)

    def _secret_data(self, folder: str, password: str) -> dict[str, bytes]:
        if not self.location:
            return {PASSWORD: password.encode()}
        own = {"RESTIC_REPOSITORY": f"{parse_location(self.location)}/{folder}", PASSWORD: password}
        return {key: value.encode() for key, value in {**self.access, **own}.items()}


def read_recovery_file(path: Path) -> RecoveryFile:
    """Read a recovery file, or raise `ConfigError`."""
    recovery = read_config(path, RecoveryFile)
    if recovery.location:
        parse_location(recovery.location)
    return recovery


def is_recovery_file(path: Path) -> bool:
    """Tell a recovery file, also one in UTF-16, from an archive, a snapshot or a directory."""
    try:
        is_small = path.is_file() and path.stat().st_size < _MAX_BYTES
        return is_small and b"mastersPassword" in path.read_bytes().replace(b"\0", b"")
    except OSError:
        return False  # whoever reads it next says why


def refuse_to_replace_recovery_file(path: Path) -> None:
    """Raise `ConfigError` if `path`, to which a backup is to be saved, is a recovery file."""
    if is_recovery_file(path):
        raise ConfigError(
            f"{path} is a recovery file, which opens the backups: choose another name"
        )


def volumes_password_of(masters_password: str) -> str:
    """Derive the volumes' password, so that a file from before the first location has it too."""
    return hmac.new(masters_password.encode(), b"wherry volumes", "sha256").hexdigest()[:40]


def parse_location(text: str) -> str:
    """Validate a backup location (s3:, sftp:, rest: or a path); return it without a final `/`.

    Raises:
        ConfigError: it has none of the known forms.
    """
    location = text.rstrip("/")
    if not any(re.fullmatch(form, location) for form in _FORMS.values()):
        raise ConfigError(
            f"{redact_location(text)!r} is not a valid location: write {', or '.join(_FORMS)}"
        )
    return location


def redact_location(location: str) -> str:
    """Return a backup location for display, with any password in its URL replaced by `***`."""
    return re.sub(r"(//[^/:@]*):.*@", r"\1:***@", location)


def storage_credentials(data: Mapping[str, bytes], files: tuple[str, ...]) -> dict[str, str]:
    """Extract the storage credentials from a backup Secret's `data`.

    They are its upper-case variables, except restic's repository and password, and the keys in
    `files`.
    """
    keys = (key for key in data if key in files or key.isupper())
    return {key: data[key].decode() for key in keys if key not in (PASSWORD, "RESTIC_REPOSITORY")}


def format_recovery(recovery: RecoveryFile) -> bytes:
    """Return the content of the recovery file: YAML, below a comment that warns of its secrets."""
    return (
        _HEAD.format(key=archive_key(recovery.masters_password))
        + encode_all([msgspec.to_builtins(recovery)])
    ).encode()
