"""The flags that switch admission plugins, and the file that configures them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec

from wherry.api.errors import ConfigError
from wherry.process.config_file import read_config
from wherry.process.flags import FILE, Flag

_NAMES: Final = Flag(metavar="NAME[,NAME...]")


@dataclass(frozen=True, slots=True)
class AdmissionConfig:
    """The admission plugins to enable and disable, and the plugins' configurations by name."""

    enable: frozenset[str] = frozenset()
    disable: frozenset[str] = frozenset()
    configurations: Mapping[str, dict[str, Any]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionFlags:
    """The flags that choose and configure admission plugins, named as kube-apiserver's."""

    enable_admission_plugins: Annotated[
        tuple[str, ...], "Admission plugins to run besides the default ones.", _NAMES
    ] = ()
    disable_admission_plugins: Annotated[
        tuple[str, ...], "Default admission plugins not to run.", _NAMES
    ] = ()
    admission_control_config_file: Annotated[
        Path | None,
        FILE,
        "An AdmissionConfiguration, for PodSecurity, EventRateLimit and ResourceQuota.",
    ] = None

    def load_config(self) -> AdmissionConfig:
        """Return the `AdmissionConfig` from the flags and the AdmissionConfiguration file.

        Raises:
            ConfigError: the file cannot be used.
        """
        path = self.admission_control_config_file
        return AdmissionConfig(
            _parse_plugin_names(self.enable_admission_plugins),
            _parse_plugin_names(self.disable_admission_plugins),
            _read_plugin_configurations(path) if path else {},
        )


class _PluginEntry(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    path: str = ""
    configuration: dict[str, Any] | None = None


class _AdmissionConfiguration(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    api_version: Literal["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"]
    kind: Literal["AdmissionConfiguration"]
    plugins: list[_PluginEntry] | None = None


def _parse_plugin_names(values: Iterable[str]) -> frozenset[str]:
    return frozenset(name.strip() for value in values for name in value.split(",")) - {""}


def _read_plugin_configurations(path: Path) -> dict[str, dict[str, Any]]:
    found: dict[str, dict[str, Any]] = {}
    for entry in read_config(path, _AdmissionConfiguration).plugins or ():
        if entry.name in found:
            raise ConfigError(f"{path}: plugin {entry.name!r} is configured twice")
        if entry.configuration is not None:
            found[entry.name] = entry.configuration
        elif entry.path:
            found[entry.name] = read_config(path.parent / entry.path, dict[str, Any])
    return found
