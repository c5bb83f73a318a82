"""Decides what `wherry install` is to make of this machine, from its saved and given flags."""

import difflib
import importlib
from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.api.families import parse_ranges
from wherry.machine import addons, machine_file, preflight
from wherry.machine.datastore.flags import ENDPOINT, FILES
from wherry.machine.install import legacy_provisioning, paths
from wherry.machine.install.facts import DesiredInstallation, SmokeTestSettings
from wherry.machine.install.machine_inspection import read_text_or_empty
from wherry.machine.install.record import InstalledNode
from wherry.machine.life_cycle import Stage, is_in_stage
from wherry.machine.masters.address_files import read_or_empty
from wherry.machine.process_plan import MachineConfig, plan_processes, required_listen_ports
from wherry.machine.ranges import ClusterRanges, dns_addresses
from wherry.machine.settings import flags, install_settings
from wherry.machine.settings.files import merge_machine_yaml, read_if_present
from wherry.machine.settings.flag_merging import (
    AUTO,
    NOT_KEPT,
    Values,
    format_settings,
    last_argument_value,
    merge_given_flags,
)
from wherry.machine.settings.flags import MachineSettings, build_settings, parse_up_arguments
from wherry.machine.settings.last_start import last_settings
from wherry.machine.settings.machine_config import machine_of
from wherry.machine.up.address_detection import choose_address, detect_address
from wherry.system.text_decoding import read_yaml_source

_DEFAULT_DNS = "10.96.0.10"


def _installed_flags() -> Values:
    """Return the flags of the present installation.

    They come from `config.yaml`, and from the unit that the old provisioning scripts wrote.
    """
    own = _legacy_unit_flags() | read_if_present(paths.SETTINGS)
    for flag in NOT_KEPT:
        if flag in own and (flag, own[flag]) != ("runtime", "cri"):
            raise ConfigError(f"{paths.SETTINGS}: {flag} is for 'wherry up' only; remove it")
    return own


def _legacy_unit_flags() -> Values:
    given = parse_up_arguments(legacy_provisioning.unit_flags(read_text_or_empty(paths.UNIT)) or [])
    config = flags.read_settings_file(Path(str(given["config"]))) if "config" in given else {}
    return install_settings.settings_from_manual_start(config | given)


def data_directory(given: Values) -> Path:
    """Return the data directory of the installation with the `given` flags."""
    return Path(str((_installed_flags() | given).get("data-dir") or paths.DATA))


def desired_installation(given: Values, *, joining: bool = False) -> DesiredInstallation:
    """Return the desired installation: this machine's saved settings, changed by `given` flags.

    Raises:
        ConfigError, click.UsageError: `wherry up` would refuse the resulting flags.
    """
    own = _installed_flags()
    data_dir = data_directory(given)
    kept = merge_machine_yaml(own, data_dir)
    if given.get(ENDPOINT) == "":
        given = {**dict.fromkeys(FILES, ""), **given}
    merged = merge_given_flags(kept.flags, given, addons.installed_addons())
    merged = addons.keep_backups(merged, given, data_dir)
    have = machine_file.parse_machine(read_or_empty(data_dir / machine_file.FILE_NAME))
    joined: dict[str, object] | None = None
    if have is not None and kept.identity:
        joined = {"role": list(have.roles), "name": have.host.name, "address": have.host.address}
    elif joining:
        merged.setdefault("role", ["node"])
    apiservers = have.apiservers if have else ()
    known = merged.get("address") or kept.identity.get("address")
    is_first = not own and (have is not None or is_in_stage(data_dir, Stage.RESTORED))
    if is_first and "address" not in given and known == detect_address(data_dir, apiservers):
        merged["address"] = AUTO  # `wherry join` or a restore has detected it
    values = install_settings.with_install_defaults(
        merged, address="" if known else AUTO, joined=joined
    )
    settings = build_settings(kept.identity | values)
    address = choose_address(data_dir, apiservers) if settings.address == AUTO else settings.address
    is_alone = not joining and have is None
    is_guessed = (
        settings.address == AUTO and is_alone and address != last_settings(data_dir).address
    )
    roles = settings.role
    if "master" not in roles and not (joining or (data_dir / "pki" / "ca.crt").exists()):
        raise ConfigError("a node needs a cluster: give --join ADDRESS")
    machine = machine_of(settings, data_dir, address or "127.0.0.1")
    host = machine.host
    ranges = ClusterRanges(machine.cluster_cidr, machine.service_cidr)
    _check_process_flags(machine, settings)
    pods = tuple(map(str, parse_ranges(ranges.pods, "--cluster-cidr")))
    last = preflight.last_ranges(data_dir) if "master" in roles else None
    node = InstalledNode(
        endpoint=machine.runtime_endpoint,
        pod_ranges=pods,
        # 0.6.0 has given every node the default address too, which a removal must take away.
        dns_addresses=(*dns_addresses(ranges.services), _DEFAULT_DNS),
        cgroup_root=last_argument_value(settings.kubelet_arg, "cgroup-root"),
    )
    text = read_yaml_source(paths.SETTINGS) if paths.SETTINGS.exists() else ""
    unchanged = text and values == flags.read_settings_file(paths.SETTINGS)
    ran = last_settings(data_dir).enabled_addons
    further = [port for addon in machine.addons for port in addon.ports]
    if text and kept.machine_file is not None:
        text = format_settings(kept.flags, text)
    return DesiredInstallation(
        settings=None if unchanged else format_settings(values, text),
        old_settings=text,
        machine_file=kept.machine_file,
        notes=(*kept.notes, *addons.image_warnings(machine)),
        pause_image=settings.pause_image,
        data_dir=data_dir,
        address=address,
        is_address_guessed=is_guessed,
        master="master" in roles,
        node=node if "node" in roles else None,
        pod_ranges=pods,
        pod_ranges_in_use=tuple(last.pods.split(",")) if last else (),
        ranges=() if joining and not have else (*pods, *ranges.services.split(",")),
        listeners=(
            *required_listen_ports(machine),
            *((p.name, host.address, p.number) for p in further),
        ),
        addon_ports=tuple(port.number for port in further),
        new_ports=tuple(p.number for a in machine.addons if a.name not in ran for p in a.ports),
        overlay="overlay" not in machine.disabled,
        routed_from=settings.allow_routed_from,
        trial=_smoke_test_settings(machine, node),
        addons=settings.enabled_addons,
        dns=next((each.arguments for each in plan_processes(machine) if each.name == "dns"), ()),
    )


def _check_process_flags(machine: MachineConfig, settings: MachineSettings) -> None:
    """Raise `ConfigError` if a `--*-arg` value names a flag that its process does not have.

    Otherwise the restart would fail, and after an edit of `config.yaml` there are no earlier
    settings to go back to.
    """
    for process in (
        each.name for each in plan_processes(machine) if each.name in settings.process_args
    ):
        package = "controllers" if process == "controller-manager" else process
        for given in settings.process_args[process]:
            command = importlib.import_module(f"wherry.{package}.command").command
            known = [flag for each in command.params for flag in (*each.opts, *each.secondary_opts)]
            flag = f"--{given.lstrip('-').partition('=')[0]}"
            if flag not in known:
                similar = difflib.get_close_matches(flag, known, n=1)
                remedy = f"did you mean {similar[0][2:]}?" if similar else "see its --help"
                raise ConfigError(
                    f"nothing was changed: {flag[2:]} is no flag of 'wherry {process}'; {remedy}"
                )


def _smoke_test_settings(machine: MachineConfig, node: InstalledNode) -> SmokeTestSettings | None:
    if "node" not in machine.roles:
        return None
    arguments = (*machine.extra_flags_for("agent"), *machine.extra_flags_for("dns"))
    server = (
        last_argument_value(machine.extra_flags_for("agent"), "cluster-dns")
        or node.dns_addresses[0]
    )
    return SmokeTestSettings(
        data_dir=machine.directory,
        endpoint=node.endpoint,
        runs_pod="overlay" not in machine.disabled,
        static_pods=Path(
            last_argument_value(arguments, "pod-manifest-path")
            or machine.directory / "agent" / "pod-manifests"
        ),
        # Another address is that of the owner's DNS server, whose pods may not run yet.
        dns_address=server
        if server in node.dns_addresses and "dns" not in machine.disabled
        else "",
        cluster_domain=last_argument_value(arguments, "cluster-domain") or "cluster.local",
    )
