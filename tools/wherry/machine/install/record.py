"""`installed.json`: what an installation has made, and how the machine was before. Pure.

An entry is saved before its change is made. After a crash the record may therefore name what does
not exist, but lacks nothing that does.
"""

import hashlib
from pathlib import Path

import msgspec

from wherry.api.errors import ConfigError
from wherry.machine.install import paths
from wherry.machine.install.firewall import FirewallRule


class InstalledNode(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The CRI endpoint, pod CIDRs, DNS addresses and cgroup root of an installed node.

    They are recorded so that `wherry uninstall` needs no readable `config.yaml`.
    """

    endpoint: str
    pod_ranges: tuple[str, ...] = ()
    dns_addresses: tuple[str, ...] = ()
    cgroup_root: str = ""


class Record(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The content of `installed.json`: the changes that `wherry install` made to this machine.

    Attributes:
        data_dir: The `--data-dir` of `wherry up`.
        node: None on a machine that runs no pods, and after `wherry uninstall`.
        previous: The copy of Wherry that ran before the last upgrade; "" if there is none.
        upgrading: An upgrade has begun, and neither version has been seen ready since.
        files: The digests of the contents that Wherry wrote, by path. Any other content is the
            administrator's.
        directories: The directories that did not exist before the installation.
        packages: The system packages that Wherry has installed; it never removes one.
        unfinished: Packages whose installation was begun and may have left a service enabled.
        kubectl_image: The image from which the copy of kubectl is; "" if there is none.
        firewall: The rules that Wherry has added.
        manages_firewall: False after `--no-firewall`.
        daily_backup: The directory of `--daily-backup`; "" if there is none.
        plain_backup: The owner has asked for plain archives there.
        nftables: The tables and chains that existed before.
        forwarded: `net.ipv4.ip_forward` was on before.
    """

    data_dir: str
    node: InstalledNode | None = None
    previous: str = ""
    upgrading: bool = False
    files: dict[str, tuple[str, ...]] = {}
    directories: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    unfinished: tuple[str, ...] = ()
    kubectl_image: str = ""
    firewall: tuple[FirewallRule, ...] = ()
    manages_firewall: bool = True
    daily_backup: str = ""
    plain_backup: bool = False
    nftables: tuple[str, ...] = ()
    forwarded: bool = True

    def has_written(self, path: Path, content: str) -> bool:
        """Tell whether Wherry has written a file with the digest `content` to `path`."""
        return content in self.files.get(str(path), ())

    def with_file(self, path: Path, content: str) -> "Record":
        """Return a copy of the record with the digest `content` added for `path`.

        The earlier digests stay, because the write may never happen.
        """
        known = dict.fromkeys((*self.files.get(str(path), ()), content))
        return msgspec.structs.replace(self, files={**self.files, str(path): tuple(known)})


def digest(data: bytes) -> str:
    """Return the SHA-256 of `data` in hexadecimal, as `installed.json` stores it."""
    return hashlib.sha256(data).hexdigest()


def format_record(record: Record) -> bytes:
    """Serialise `record` as the content of `installed.json`."""
    return msgspec.json.format(msgspec.json.encode(record)) + b"\n"


def parse_record(data: bytes) -> Record:
    """Parse the content of `installed.json`.

    Raises:
        ConfigError: it is damaged.
    """
    try:
        return msgspec.json.decode(data, type=Record)
    except msgspec.MsgspecError as error:
        raise ConfigError(
            f"{paths.RECORD} is damaged ({error}): remove it and run 'wherry install', which "
            "then treats the existing files as yours"
        ) from error
