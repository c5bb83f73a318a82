"""The encryption keys of a backup and of the present, and the change from one to the other.

`--keep-credentials` encrypts the restored objects anew. Listing both keys instead would keep the
leaked one in use, in a file that is not the owner's, and would fail if both have the same name.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.apiserver.encryption.config import EncryptionPolicy, read_configured_keys
from wherry.apiserver.encryption.providers import IdentityProvider, encryption_prefix
from wherry.apiserver.encryption.store import decode
from wherry.machine.backup.archive_metadata import BackupContents
from wherry.machine.join.master_files import ENCRYPTION_FILE
from wherry.machine.settings.flag_merging import Values, as_list, last_argument_value
from wherry.machine.shared.own_settings import ENCRYPTION
from wherry.machine.shared.settings import IDENTITY, EncryptionKey, EncryptionRule
from wherry.store.kv import KeyValue, Put


@dataclass(frozen=True, slots=True)
class EncryptionConfigFile:
    """An EncryptionConfiguration; the defaults stand for none, or one that cannot be read."""

    path: Path | None = None
    encryption: EncryptionPolicy = field(default_factory=EncryptionPolicy)
    entries: tuple[EncryptionRule, ...] = ()

    @property
    def flags(self) -> Values:
        """Return the flag of `wherry up` that names the file."""
        return {"kube-apiserver-arg": [f"{ENCRYPTION}={self.path}"]}


def config_path(flags: Values, working_directory: str = "/") -> Path | None:
    """Return the API server's `--encryption-provider-config` among the flags of `wherry up`."""
    given = last_argument_value(as_list(flags.get("kube-apiserver-arg")), ENCRYPTION)
    return Path(working_directory, given) if given else None


def read_key_file(path: Path | None, data: bytes | None = None) -> EncryptionConfigFile:
    """Read the file `path`, or parse `data` as its content."""
    if path is None:
        return EncryptionConfigFile()
    try:
        data = path.read_bytes() if data is None else data
        entries = tuple(
            EncryptionRule(tuple(resources), tuple(_identify_key(*each) for each in keys))
            for resources, keys in read_configured_keys(data)
        )
        return EncryptionConfigFile(path, EncryptionPolicy(data), entries)
    except (OSError, ValueError):
        return EncryptionConfigFile()


def _identify_key(description: str, secret: bytes) -> EncryptionKey:
    name = description.partition('"')[2].removesuffix('"')
    return EncryptionKey(name, hashlib.sha256(secret).hexdigest()) if secret else IDENTITY


def encryption_config_in_backup(
    contents: BackupContents, files: Mapping[str, bytes]
) -> EncryptionConfigFile:
    """Return the keys among a backup's files."""
    path = config_path(contents.flags)
    return read_key_file(path, files.get(contents.named.get(str(path), ""), b""))


def encryption_config_to_keep(
    present: EncryptionConfigFile,
    saved: EncryptionConfigFile,
    directory: Path,
    *,
    keep_credentials: bool,
    keep_objects: bool,
) -> EncryptionConfigFile | None:
    """Return the file of this machine that stays in use; None if the backup's is restored.

    etcd's objects need the newest keys. On an empty machine, the owner puts those into the data
    directory, or at the saved path. A backup from before encryption was turned on has no such path.
    """
    if keep_objects and present.path is None:
        given = directory / ENCRYPTION_FILE
        present = read_key_file(given if given.exists() else saved.path)
    return present if present.path and (keep_credentials or keep_objects) else None


def reencrypt(
    kvs: Iterable[KeyValue], old: EncryptionPolicy, new: EncryptionPolicy
) -> Iterator[Put]:
    """Yield the writes that store each value as `new` would; one that `old` cannot read stays."""
    for kv in kvs:
        prefix = encryption_prefix(kv.value)
        writer = next(iter(new.providers_for_key(kv.key)), IdentityProvider())
        if not kv.value or not (prefix or writer.prefix):
            continue
        with suppress(ConfigError):
            clear = kv.value
            if prefix:
                decode(old, kv)  # AES-CBC alone does not notice a wrong key
                reader = next(
                    each for each in old.providers_for_key(kv.key) if each.prefix == prefix
                )
                clear = reader.decrypt(kv.key, kv.value[len(prefix) :])
            yield Put(kv.key, writer.prefix + writer.encrypt(kv.key, clear), kv.lease)
