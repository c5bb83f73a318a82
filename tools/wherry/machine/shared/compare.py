"""Finds the shared settings in which the masters differ, each with its remedy. Pure.

An owner changes the masters one after another, so a remedy proposes the newest change: the value of
a flag that was changed last, or the file that was written last. If no master has changed a flag, as
when one has joined with a value of its own, the remedy proposes the value of most masters.
"""

import ipaddress
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations
from typing import Final, TypeVar

from msgspec.structs import replace

from wherry.api.objects.service_cidr import DEFAULT_SERVICE_CIDR
from wherry.controllers.manifests import versions
from wherry.machine.remedy_messages import (
    CopyToMasters,
    MachineService,
    Remedy,
    RestartMachine,
    RunOnMaster,
    SetFlags,
    StartedBy,
)
from wherry.machine.shared.encryption_key_mismatch import find_unreadable_resources
from wherry.machine.shared.settings import SecretFileInfo, SettingsRecords, SharedSettings
from wherry.pki.node_subjects import LOCAL_NAMES, SERVICE_NAMES

T = TypeVar("T")
Masters = Mapping[str, SharedSettings]
_ENCRYPTION_FLAG: Final = "kube-apiserver-arg=encryption-provider-config"
_TOKEN_FLAGS: Final = {
    "service-account-issuer": "a pod's token may be refused",
    "api-audiences": "a pod's token may be refused",
    "service-account-jwks-uri": "outside services may not find the keys",
}
"""The effect of a difference in each."""


@dataclass(frozen=True, slots=True)
class SettingDifference:
    """A setting in which the masters differ.

    Attributes:
        remedies: To be followed in this order.
        otherwise: What the owner may do instead.
        critical: It damages objects, or stops a master.
        unrecorded: A master has recorded nothing to compare; it may just be starting.
    """

    setting: str
    cause: str
    remedies: tuple[Remedy | str, ...]
    otherwise: str = ""
    critical: bool = False
    unrecorded: bool = False

    def __str__(self) -> str:
        text = "; ".join(map(str, (self.cause, *self.remedies)))
        return f"{text}, or {self.otherwise}" if self.otherwise else text


@dataclass(frozen=True, slots=True)
class _SharedFlag:
    setting: str
    spelled: str
    value: Callable[[SharedSettings], str]
    effect: str


_FLAGS: Final = (
    _SharedFlag(
        "service-cidr",
        "service-cidr",
        lambda each: each.service_cidr,
        "a Service's address depends on the master that creates it",
    ),
    _SharedFlag(
        "cluster-cidr",
        "cluster-cidr",
        lambda each: each.cluster_cidr,
        "machines disagree on which addresses are those of pods",
    ),
    _SharedFlag(
        "service-node-port-range",
        "kube-apiserver-arg=service-node-port-range",
        lambda each: each.node_ports,
        "a Service's node port depends on the master that creates it",
    ),
    _SharedFlag(
        "api-address",
        "api-address",
        lambda each: each.api_address,
        "only some masters take the address over",
    ),
    _SharedFlag(
        "enable",
        "enable",
        lambda each: ",".join(each.addons),
        "an add-on stops with the masters that have it",
    ),
    _SharedFlag(
        "disable",
        "disable",
        lambda each: ",".join(each.disabled),
        "which components run depends on which master is the leader",
    ),
)


def find_differences(
    records: SettingsRecords, masters: Sequence[str], manager: StartedBy = StartedBy.OWNER
) -> list[SettingDifference]:
    """Return the shared settings in which `masters` differ; former masters' records are ignored.

    `manager` is assumed for a master whose release does not record its own.
    """
    if len(masters) < 2:
        return []
    known = {
        name: replace(each, manager=each.manager or manager)
        for name, each in records.settings.items()
        if name in masters
    }
    found = [
        *_version_differences(known, masters),
        *_flag_differences(known, records),
        *_token_setting_differences(known),
        *_san_differences(known, records, masters),
    ]
    if any(each.rotating for each in known.values()):
        return found
    if other_keys := list(_signing_key_differences(known)):
        return [*found, *other_keys]  # no other fingerprint can be compared
    return [
        *found,
        *_static_token_differences(known),
        *_encryption_differences(known),
        *_manifest_differences(records, known, masters),
    ]


def is_covered_by_service_cidrs(service_cidr: str, records: SettingsRecords) -> bool:
    """Tell whether every address of a `--service-cidr` lies in a ServiceCIDR."""
    have = [net for cidrs in records.service_cidrs.values() for net in _parse_networks(cidrs)]
    return all(
        any(wanted[0] in net and wanted[-1] in net for net in have)
        for wanted in _parse_networks(service_cidr.split(","))
    )


def extra_san_hosts(hosts: Iterable[str], service_cidr: str, masters: Iterable[str]) -> list[str]:
    """Return the names among a certificate's `hosts` that were added with `--tls-san`.

    `masters` are the masters' names and addresses, which are there by default.
    """
    first = (str(net.network_address + 1) for net in _parse_networks(service_cidr.split(",")))
    usual = {*SERVICE_NAMES, *LOCAL_NAMES, *first, *masters}
    return [host for host in hosts if host not in usual]


def _parse_networks(
    cidrs: Iterable[str],
) -> Iterator[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    for cidr in cidrs:
        with suppress(ValueError):
            yield ipaddress.ip_network(cidr)


def _format_values_by_master(values: Mapping[str, str]) -> str:
    """Format a setting's `values` by master, like `ingress on m1, none on m2 and m3`."""
    groups: dict[str, list[str]] = {}
    for name, value in values.items():
        groups.setdefault(value, []).append(name)
    return ", ".join(
        f"{value or 'none'} on {_join_with_and(names)}" for value, names in groups.items()
    )


def _join_with_and(names: Iterable[str]) -> str:
    return " and ".join(names)


def _version_differences(known: Masters, masters: Sequence[str]) -> Iterator[SettingDifference]:
    if silent := sorted(set(masters) - known.keys()):
        yield SettingDifference(
            "version",
            f"the settings of {_join_with_and(silent)} are not recorded, so they are not compared, "
            "and no manifest is pruned",
            (
                (
                    f"start {_join_with_and(silent)} with this version of Wherry (see 'wherry docs "
                    "upgrades')"
                ),
            ),
            unrecorded=True,
        )
    values = {name: each.version for name, each in known.items()}
    if len(set(values.values())) > 1:
        cause = f"the masters' versions differ: {_format_values_by_master(values)}"
        yield SettingDifference(
            "version", cause, ("finish the upgrade (see 'wherry docs upgrades')",)
        )


def _newest_values(known: Masters, flag: str, values: Mapping[str, T]) -> set[T]:
    """Return the values of the masters that changed `flag` last; all of them if none has."""
    last = max(known[name].changes.get(flag, 0) for name in values)
    return {value for name, value in values.items() if known[name].changes.get(flag, 0) == last}


def _flag_differences(known: Masters, records: SettingsRecords) -> Iterator[SettingDifference]:
    for flag in _FLAGS:
        values = {name: flag.value(each) for name, each in known.items()}
        counts = Counter(values.values())
        if len(counts) < 2:
            continue
        newest = _newest_values(known, flag.setting, values)
        wanted = max(counts, key=lambda value: (value in newest, counts[value], bool(value)))
        # Without the overlay, the leading controller manager gives out the nodes' subnets.
        allocates = any("overlay" in each.disabled for each in known.values())
        critical = flag.setting == "cluster-cidr" and allocates
        if flag.setting == "service-cidr":
            default = ",".join(records.service_cidrs.get(DEFAULT_SERVICE_CIDR, ()))
            is_a_move = len(newest) == 1 and is_covered_by_service_cidrs(wanted, records)
            wanted = default if default in counts and not is_a_move else wanted
            critical = not all(is_covered_by_service_cidrs(value, records) for value in counts)
        remedies = [
            SetFlags(_service_of_master(known, name), {flag.spelled: wanted}, known[name].addons)
            for name, value in values.items()
            if value != wanted
        ]
        yield SettingDifference(
            flag.setting,
            f"{flag.setting} differs ({_format_values_by_master(values)}), so {flag.effect}",
            tuple(remedies),
            otherwise="give all masters the other value",
            critical=critical,
        )


def _token_setting_differences(known: Masters) -> Iterator[SettingDifference]:
    recorded = {name: each.tokens for name, each in known.items() if each.tokens is not None}
    for flag, effect in _TOKEN_FLAGS.items():
        values = {name: each.flags.get(flag, ()) for name, each in recorded.items()}
        counts = Counter(values.values())
        if len(counts) < 2:
            continue
        newest = _newest_values(known, flag, values)
        wanted = max(counts, key=lambda value: (value in newest, counts[value], len(value)))
        shown = _format_values_by_master({name: ",".join(each) for name, each in values.items()})
        remedies = [
            SetFlags(_service_of_master(known, name), {f"kube-apiserver-arg={flag}": wanted or ""})
            for name, value in values.items()
            if value != wanted
        ]
        yield SettingDifference(
            flag,
            f"{flag} differs ({shown}), so {effect}",
            tuple(remedies),
            otherwise="give all masters the other value",
        )
    keys = {name: ",".join(each.further_keys) for name, each in recorded.items()}
    if len(set(keys.values())) > 1:
        yield SettingDifference(
            "service-account-key-file",
            f"the keys of service-account-key-file differ ({_format_values_by_master(keys)}), so "
            "a token is accepted by some masters only",
            ("restart the masters with the same files",),
        )


def _san_differences(
    known: Masters, records: SettingsRecords, masters: Sequence[str]
) -> Iterator[SettingDifference]:
    own = [*records.hosts, *masters]
    own += [host for each in known.values() for host in (each.address, each.api_address)]
    ranges = ",".join(each.service_cidr for each in known.values())
    wanted = {host for each in known.values() for host in extra_san_hosts(each.hosts, ranges, own)}
    for name, each in known.items():
        if missing := sorted(wanted - set(each.hosts)):
            command = ["wherry", "init", f"--dir={each.directory}"]
            command += [f"--tls-san={host}" for host in missing]
            yield SettingDifference(
                "tls-san",
                f"the certificate of {name} lacks {_join_with_and(missing)}, which another "
                f"master's has, so clients that use such a name refuse {name}",
                (RunOnMaster(name, tuple(command)),),
            )


def _newest_and_stale_masters(files: Mapping[str, SecretFileInfo]) -> tuple[str, list[str]]:
    """Return the master whose file was written last, and the masters with another content."""
    newest = max(files, key=lambda name: files[name].modified_s, default="")
    return newest, [n for n, each in files.items() if each.fingerprint != files[newest].fingerprint]


def _service_of_master(known: Masters, name: str) -> MachineService:
    return MachineService(known[name].manager or StartedBy.OWNER, known[name].directory, name)


def _rotation_remedy(known: Masters, name: str, credential: str) -> RunOnMaster:
    """Return the rotation that ends a difference. A copy could spread a revoked credential."""
    return RunOnMaster(
        name, ("wherry", "rotate", credential, f"--data-dir={known[name].directory}")
    )


def _signing_key_differences(known: Masters) -> Iterator[SettingDifference]:
    source, others = _newest_and_stale_masters(
        {name: each.service_account_key for name, each in known.items()}
    )
    if others:
        yield SettingDifference(
            "service-account-key",
            f"the ServiceAccount key of {_join_with_and(others)} is not that of {source}, so a "
            "pod's token may be refused, a revoked one accepted, and tokens, encryption keys and "
            "manifests are not compared",
            (_rotation_remedy(known, source, "service-account"),),
        )


def _static_token_differences(known: Masters) -> Iterator[SettingDifference]:
    source, others = _newest_and_stale_masters(
        {name: each.static_tokens for name, each in known.items()}
    )
    if others:
        paths = {name: each.static_tokens.path for name, each in known.items()}
        yield SettingDifference(
            "static-tokens",
            f"the static tokens of {_join_with_and(others)} are not those of {source}, so a token "
            "is accepted by some masters only",
            (CopyToMasters(paths, source, tuple(others)),),
            otherwise="or the reverse, if that one is right",
        )


def _encryption_differences(known: Masters) -> Iterator[SettingDifference]:
    files = {name: each.encryption_file for name, each in known.items()}
    source, others = _newest_and_stale_masters(files)
    if not others:
        return
    paths = {n: each.path or f"{known[n].directory}/encryption.yaml" for n, each in files.items()}
    restarts = [
        RestartMachine(_service_of_master(known, name))
        if files[name].path
        else SetFlags(_service_of_master(known, name), {_ENCRYPTION_FLAG: paths[name]})
        for name in others
    ]
    remedy = (CopyToMasters(paths, source, tuple(others)), *restarts)
    for writer, reader in permutations(sorted(known, key=lambda name: name != source), 2):
        for what in find_unreadable_resources(known[writer].encryption, known[reader].encryption):
            cause = (
                f"{writer} writes {what}, which {reader} cannot read: its API server stops at "
                "the first such object"
            )
            yield SettingDifference("encryption", cause, remedy, critical=True)
            return
    cause = f"the encryption configuration of {_join_with_and(others)} is not that of {source}"
    yield SettingDifference("encryption", cause, remedy)


def _manifest_differences(
    records: SettingsRecords, known: Masters, masters: Sequence[str]
) -> Iterator[SettingDifference]:
    recorded = versions.parse_fingerprints(records.data, masters)
    # An add-on's file follows --enable, and a master without any record is reported already.
    enabled = [set(each.addons) for each in known.values()]
    uneven = {name for each in enabled for other in enabled for name in each - other}
    for files in filter(None, recorded.values()):
        for name in uneven:
            files.files.pop(f"wherry-{name}.yaml", None)
    found = versions.compare_fingerprints(
        {n: each for n, each in recorded.items() if each or n in known}
    )
    if found.has_differences:
        cause = f"{found.describe_differences}, so nothing is pruned"
        yield SettingDifference("manifests", cause, (found.remedy,), unrecorded=not found.files)
