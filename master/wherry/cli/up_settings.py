"""Reads the settings of an installation with the flags of `wherry up`, whichever those are."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from wherry.api.errors import ConfigError
from wherry.api.families import parse_ranges
from wherry.cli import up
from wherry.machine import addons, machine_file, preflight
from wherry.machine.backup.contents import Flags
from wherry.machine.install import paths, provisioned, settings
from wherry.machine.install.facts import Wanted
from wherry.machine.install.observe import default_address, observe_installed, read
from wherry.machine.install.record import Node
from wherry.machine.join.node import read_or_empty
from wherry.machine.last_start import read_last_start
from wherry.machine.plan import PORTS, Machine, listeners, plan, ports_from
from wherry.machine.ranges import Ranges, dns_addresses
from wherry.machine.up.prepare import own_host
from wherry.process.command import read_flags
from wherry.system.text import read_text

_OPTIONS = {option.name: option for option in up.command.params if isinstance(option, click.Option)}
_DEFAULT_DNS = "10.96.0.10"


def _flag(option: click.Option) -> str:
    return option.opts[0].lstrip("-")


def parse(arguments: Sequence[str]) -> Flags:
    """Return flags of `wherry up` as they were typed; a path becomes absolute."""
    plain = [
        click.Option(
            [name or "", "/".join([each.opts[0], *each.secondary_opts]), *each.opts[1:]],
            multiple=each.multiple,
            is_flag=each.is_flag or None,
        )
        for name, each in _OPTIONS.items()
    ]
    context = click.Command("install", params=[*plain]).make_context(
        "wherry install", list(arguments)
    )
    found: Flags = {}
    for name, value in context.params.items():
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            is_path = (
                isinstance(_OPTIONS[name].type, click.Path) and value and isinstance(value, str)
            )
            typed = list(value) if isinstance(value, tuple) else value
            found[_flag(_OPTIONS[name])] = str(Path(value).absolute()) if is_path else typed
    return found


def _kept(given: Flags) -> Flags:
    """Return the settings so far: of an installation, of provisioning, or of the last start."""
    flags = {**(_provisioned() or {}), **(_read(paths.SETTINGS) if paths.SETTINGS.exists() else {})}
    data_dir = Path(str(given.get("data-dir") or flags.get("data-dir") or paths.DATA))
    installed = observe_installed(data_dir)
    if not flags and (start := read_last_start(data_dir)):
        flags = settings.of_last_start(start.flags, ran_pods=installed.ran_pods)
    if installed.ran_pods and "containerd" not in installed.data:
        flags.setdefault("runtime-endpoint", paths.MACHINE_ENDPOINT)  # where its pods are
    return flags


def _read(path: Path) -> Flags:
    return {_flag(_OPTIONS[name]): value for name, value in read_flags(up.command, path).items()}


def _provisioned() -> Flags | None:
    arguments = provisioned.unit_flags(read(paths.UNIT))
    if arguments is None:
        return None
    flags = parse(arguments)
    return settings.adopted(
        {**(_read(Path(str(flags["config"]))) if "config" in flags else {}), **flags}
    )


def wanted(given: Flags, *, joining: bool = False) -> Wanted:
    """Return the installation that the kept settings and the given flags describe.

    Raises:
        ConfigError, click.UsageError: `wherry up` would refuse them.
    """
    merged = settings.merge(_kept(given), given)
    data_dir = Path(str(merged.get("data-dir", paths.DATA)))
    have = machine_file.parse_machine(read_or_empty(data_dir / machine_file.FILE_NAME))
    joined: dict[str, object] | None = None
    if have is not None:
        joined = {"role": list(have.roles), "name": have.host.name, "address": have.host.address}
    elif joining:
        merged.setdefault("role", ["node"])
    flags = settings.complete(merged, address=default_address(), joined=joined)
    values = up.command.make_context("wherry up", _arguments(flags)).params
    roles, ranges = values["role"], Ranges.parse(values["cluster_cidr"], values["service_cidr"])
    if "master" not in roles and not (joining or (data_dir / "pki" / "ca.crt").exists()):
        raise ConfigError("a node needs a cluster: give --join ADDRESS and --token")
    if "master" not in roles and (values["enable"] or values["ingress"]):
        raise ConfigError("--enable is a flag of the masters; they start its pods on all nodes")
    host, first = own_host(values["name"], values["address"]), values["ports_from"]
    machine = Machine(
        host=host,
        directory=data_dir,
        ports=dict(PORTS) if first is None else ports_from(first),
        roles=frozenset(roles),
        runtime="cri",
        masters=(host,),
    )
    pods = tuple(map(str, parse_ranges(ranges.pods, "--cluster-cidr")))
    node = Node(
        endpoint=preflight.parse_endpoint(values["runtime_endpoint"]),
        pod_ranges=pods,
        dns_addresses=tuple(dns_addresses(ranges.services) or [_DEFAULT_DNS]),
        cgroup_root=settings.argument(values["kubelet_arg"], "cgroup-root"),
    )
    text = read_text(paths.SETTINGS) if paths.SETTINGS.exists() else ""
    unchanged = text and flags == _read(paths.SETTINGS)
    enabled = tuple(name.strip() for name in ",".join(values["enable"]).split(","))
    return Wanted(
        settings=None if unchanged else settings.format_settings(flags, text),
        old_settings=text,
        data_dir=data_dir,
        address=host.address if have or "address" in flags else "",
        master="master" in roles,
        node=node if "node" in roles else None,
        pod_ranges=pods,
        ranges=() if joining and not have else (*pods, *ranges.services.split(",")),
        listeners=tuple(listeners(machine)),
        addon_ports=tuple(port for addon in addons.find(enabled) for port in addon.ports),
        overlay="overlay" not in ",".join(values.get("disable", ())).split(","),
        addons=enabled,
        dns=_dns_arguments(machine, values),
    )


def _dns_arguments(machine: Machine, values: Mapping[str, Any]) -> tuple[str, ...]:
    def dashed(arguments: Sequence[str]) -> tuple[str, ...]:
        return tuple(f"--{each.lstrip('-')}" for each in arguments)

    machine = replace(
        machine,
        service_cidr=Ranges.parse(values["cluster_cidr"], values["service_cidr"]).services,
        agent_flags=dashed(values["kubelet_arg"]),
        dns_flags=dashed(values["dns_arg"]),
        disabled=values["disable"],
    )
    return next((each.arguments for each in plan(machine) if each.name == "dns"), ())


def _arguments(flags: Flags) -> list[str]:
    options = {_flag(option): option for option in _OPTIONS.values()}
    arguments = []
    for flag, value in flags.items():
        if isinstance(value, bool):
            arguments += (options[flag].opts if value else options[flag].secondary_opts)[:1]
        else:
            values = value if isinstance(value, list) else [value]
            arguments += [f"--{flag}={each}" for each in values]
    return arguments
