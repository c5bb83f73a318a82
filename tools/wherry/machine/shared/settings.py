"""The shared settings of one master, and their form in the ConfigMap of the masters. Pure."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

import msgspec

from wherry.controllers.manifests.masters_config_map import SETTINGS, master_entry_key
from wherry.machine.remedy_messages import StartedBy

HOSTS: Final = "hosts"
"""The key with the names and addresses that API servers have had. Certificates keep them."""
_MAX_HOSTS: Final = 200


class EncryptionKey(msgspec.Struct, frozen=True):
    """A provider of the encryption configuration, as `aesgcm key key1`; see `IDENTITY`."""

    name: str
    fingerprint: str


IDENTITY: Final = EncryptionKey("identity", "")


class EncryptionRule(msgspec.Struct, frozen=True):
    """An entry of the encryption configuration: the first key writes, and all of them read."""

    resources: tuple[str, ...]
    keys: tuple[EncryptionKey, ...]


class SecretFileInfo(msgspec.Struct, frozen=True):
    """The fingerprint, path and modification time of a master's key or token file.

    The time only decides in which direction a message proposes to copy the file.
    """

    fingerprint: str = ""
    path: str = ""
    modified_s: float = 0.0


class TokenSettings(msgspec.Struct, frozen=True):
    """The API server's flags for ServiceAccount tokens, and the IDs of its further keys."""

    flags: dict[str, tuple[str, ...]] = {}
    further_keys: tuple[str, ...] = ()


class SharedSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one master that all masters should share, as recorded in the ConfigMap.

    Later releases may add fields, so each has a default.

    Attributes:
        manager: Who starts its `wherry up`; None in a record that an earlier release has stored.
        hosts: All names and addresses in its API server's certificate.
        service_account_key: The other fingerprints are made with this key.
        tokens: None in such a record, too.
        rotating: `wherry rotate` is replacing a token or a key, master by master.
        changes: For each flag that this master has changed, a number that is higher than those of
            the other masters were at that time. It orders the changes without a clock.
    """

    version: str = ""
    manager: StartedBy | None = None
    address: str = ""
    directory: str = ""
    service_cidr: str = ""
    cluster_cidr: str = ""
    node_ports: str = ""
    api_address: str = ""
    hosts: tuple[str, ...] = ()
    addons: tuple[str, ...] = ()
    disabled: tuple[str, ...] = ()
    service_account_key: SecretFileInfo = SecretFileInfo()
    tokens: TokenSettings | None = None
    rotating: bool = False
    static_tokens: SecretFileInfo = SecretFileInfo()
    encryption: tuple[EncryptionRule, ...] = ()
    encryption_file: SecretFileInfo = SecretFileInfo()
    changes: dict[str, int] = {}

    @property
    def changeable_flags(self) -> dict[str, object]:
        """Return the values of the flags that an owner may change master by master."""
        return {
            "service-cidr": self.service_cidr,
            "service-node-port-range": self.node_ports,
            "api-address": self.api_address,
            "enable": self.addons,
            "disable": self.disabled,
            **(self.tokens.flags if self.tokens else {}),
        }


@dataclass(frozen=True, slots=True)
class SettingsRecords:
    """The masters' recorded settings (a ConfigMap's data), and the cluster's ServiceCIDRs.

    Attributes:
        data: That of the ConfigMap.
        service_cidrs: The ranges of each ServiceCIDR that gives out addresses, by its name.
    """

    data: Mapping[str, str] = field(default_factory=dict)
    service_cidrs: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @property
    def settings(self) -> dict[str, SharedSettings]:
        """Return the settings by master; a damaged record counts as none."""
        found = {}
        for key, text in sorted(self.data.items()):
            master, _, part = key.rpartition(".")
            if part == SETTINGS:
                with suppress(msgspec.MsgspecError):
                    found[master] = msgspec.json.decode(text, type=SharedSettings)
        return found

    @property
    def hosts(self) -> list[str]:
        return self.data.get(HOSTS, "").split()


def own_config_map_entries(
    records: SettingsRecords, name: str, own: SharedSettings
) -> dict[str, str]:
    """Return the ConfigMap entries that master `name` must write to record its settings `own`.

    The result is empty if its record is current.
    """
    service_ip = str(ip_network(own.service_cidr.partition(",")[0]).network_address + 1)
    mine = (name, own.address, own.api_address, service_ip)
    hosts = list(dict.fromkeys(filter(None, (*records.hosts, *mine))))[-_MAX_HOSTS:]
    own = msgspec.structs.replace(own, changes=_numbered_changes(records.settings, name, own))
    wanted = {
        master_entry_key(name, SETTINGS): msgspec.json.encode(own).decode(),
        HOSTS: " ".join(hosts),
    }
    return {key: text for key, text in wanted.items() if records.data.get(key) != text}


def _numbered_changes(
    recorded: Mapping[str, SharedSettings], name: str, own: SharedSettings
) -> dict[str, int]:
    """Return `changes` for the next record of a master; its first record has none."""
    before = recorded.get(name)
    if before is None:
        return {}
    changes = dict(before.changes)
    for flag, value in own.changeable_flags.items():
        if before.changeable_flags.get(flag, value) != value:
            changes[flag] = 1 + max(each.changes.get(flag, 0) for each in recorded.values())
    return changes
