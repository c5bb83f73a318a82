"""Builds the settings of `wherry install` from its saved and given `wherry up` flags.

The flags are taken from the definition of `wherry up`, so a new flag needs no change here.
"""

import difflib
import importlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from wherry.api.errors import ConfigError
from wherry.api.families import parse_ranges
from wherry.cli import up
from wherry.cli.about.commands import SUBCOMMANDS
from wherry.machine import addons, lock, machine_file, preflight
from wherry.machine.backup.contents import Flags
from wherry.machine.install import paths, provisioned, settings
from wherry.machine.install.facts import Trial, Wanted
from wherry.machine.install.observe import observe_installed, read
from wherry.machine.install.record import Node
from wherry.machine.join.node import read_or_empty
from wherry.machine.last_start import known_start, read_last_start
from wherry.machine.plan import PORTS, Machine, listeners, plan, ports_from
from wherry.machine.ranges import Ranges, dns_addresses
from wherry.machine.up.address import AUTO, choose_address, detect_address
from wherry.machine.up.prepare import own_host
from wherry.process.command import read_flags
from wherry.system.text import read_text

_OPTIONS = {option.name: option for option in up.command.params if isinstance(option, click.Option)}
_DEFAULT_DNS = "10.96.0.10"
_PROCESS_FLAGS = {
    "store": "store_arg",
    "apiserver": "kube_apiserver_arg",
    "controller-manager": "kube_controller_manager_arg",
    "scheduler": "kube_scheduler_arg",
    "agent": "kubelet_arg",
    "proxy": "kube_proxy_arg",
    "overlay": "overlay_arg",
    "dns": "dns_arg",
}
"""For each process, the parameter of `wherry up` whose values become its flags."""


def _flag(option: click.Option) -> str:
    return option.opts[0].lstrip("-")


def parse(arguments: Sequence[str]) -> Flags:
    """Parse `arguments` as flags of `wherry up`; return the given ones, with absolute paths."""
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


@dataclass(frozen=True, slots=True)
class _Kept:
    """The saved settings (`flags`), and the flags that stay in `machine.yaml` (`identity`).

    `machine_file` and `notes` have the same meaning as in `Wanted`.
    """

    flags: Flags
    identity: Flags
    machine_file: str | None
    notes: tuple[str, ...]


def _kept(given: Flags) -> _Kept:
    """Read this machine's saved flags of `wherry up`, and combine them with `machine.yaml`.

    They come from `config.yaml` and the unit of the old provisioning scripts, or else from the
    record of the last start.
    """
    flags = {**(_provisioned() or {}), **(_read(paths.SETTINGS) if paths.SETTINGS.exists() else {})}
    data_dir = Path(str(given.get("data-dir") or flags.get("data-dir") or paths.DATA))
    installed, file = observe_installed(data_dir), data_dir / machine_file.FILE_NAME
    for flag in settings.NOT_KEPT:
        if flag in flags and (flag, flags[flag]) != ("runtime", "cri"):
            raise ConfigError(f"{paths.SETTINGS}: {flag} is for 'wherry up' only; remove it")
    had_settings, found = bool(flags), _read(file) if file.exists() else {}
    if not flags and (start := read_last_start(data_dir)):
        flags = settings.of_last_start(start.flags, ran_pods=installed.ran_pods)
    if file.exists() and lock.last_holder(data_dir).command == "wherry restore":
        # The saved flags fit the restored store and keys; the runtime and the roles are this machine's.
        identity: Flags = {}
        moved = settings.of_last_start(found, ran_pods=installed.ran_pods and not had_settings)
        if had_settings and ("role" in flags or (installed.record and installed.record.node)):
            moved.pop("role", None)
        if flags.get("address") == AUTO:
            moved.pop("address", None)  # `wherry up` keeps it while the machine has it
        below, above, loser, winner = flags, moved, paths.SETTINGS, file
    else:
        identity = {flag: value for flag, value in found.items() if flag in settings.IDENTITY}
        moved = {flag: value for flag, value in found.items() if flag not in identity}
        below, above, loser, winner = moved, flags, file, paths.SETTINGS
    notes = [
        f"drop {lost} of {loser}, because {winner} sets it too"
        for lost in (settings.overridden(below, above) if had_settings else ())
    ]
    flags = settings.combine(below, above)
    if wrong := moved.keys() & {"data-dir", *settings.NOT_KEPT}:
        raise ConfigError(f"{file}: an installation cannot take {min(wrong)} from there; remove it")
    if installed.ran_pods and "containerd" not in installed.data:
        flags.setdefault("runtime-endpoint", paths.MACHINE_ENDPOINT)  # where its pods are
    if identity == found:
        return _Kept(flags, identity, None, tuple(notes))
    notes.append(f"move {', '.join(moved) or 'the settings'} from {file} to {paths.SETTINGS}")
    rest = settings.format_settings(identity, read_text(file)) if identity else ""
    return _Kept(flags, identity, rest, tuple(notes))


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
    """Return the desired installation: this machine's saved settings, changed by `given` flags.

    Raises:
        ConfigError, click.UsageError: `wherry up` would refuse the resulting flags.
    """
    kept = _kept(given)
    merged = settings.merge(kept.flags, given)
    data_dir = Path(str(merged.get("data-dir", paths.DATA)))
    have = machine_file.parse_machine(read_or_empty(data_dir / machine_file.FILE_NAME))
    joined: dict[str, object] | None = None
    if have is not None and kept.identity:
        joined = {"role": list(have.roles), "name": have.host.name, "address": have.host.address}
    elif joining:
        merged.setdefault("role", ["node"])
    apiservers = have.apiservers if have else ()
    known = merged.get("address") or kept.identity.get("address")
    from_others = have is not None or lock.last_holder(data_dir).command == "wherry restore"
    is_first = not paths.SETTINGS.exists() and _provisioned() is None
    if (
        from_others
        and is_first
        and "address" not in given
        and known == detect_address(data_dir, apiservers)
    ):
        merged["address"] = AUTO  # `wherry join` or a restore has detected it
    flags = settings.complete(merged, address="" if known else AUTO, joined=joined)
    values = _values({**kept.identity, **flags})
    address = (
        choose_address(data_dir, apiservers) if values["address"] == AUTO else values["address"]
    )
    roles, ranges = values["role"], Ranges.parse(values["cluster_cidr"], values["service_cidr"])
    if "master" not in roles and not (joining or (data_dir / "pki" / "ca.crt").exists()):
        raise ConfigError("a node needs a cluster: give --join ADDRESS and --token")
    if "master" not in roles and (values["enable"] or values["ingress"]):
        raise ConfigError("--enable is a flag of the masters; they start its pods on all nodes")
    enabled = (*values["enable"], *(("ingress",) if values["ingress"] else ()))
    host, first = own_host(values["name"], address or "127.0.0.1"), values["ports_from"]
    machine = Machine(
        host=host,
        directory=data_dir,
        ports=dict(PORTS) if first is None else ports_from(first),
        roles=frozenset(roles),
        runtime="cri",
        masters=(host,),
        disabled=values["disable"],
        addons=addons.find(enabled),
    )
    _check_process_flags(machine, values)
    pods = tuple(map(str, parse_ranges(ranges.pods, "--cluster-cidr")))
    last = preflight.last_ranges(data_dir) if "master" in roles else None
    node = Node(
        endpoint=preflight.parse_endpoint(values["runtime_endpoint"]),
        pod_ranges=pods,
        dns_addresses=tuple(dns_addresses(ranges.services) or [_DEFAULT_DNS]),
        cgroup_root=settings.argument(values["kubelet_arg"], "cgroup-root"),
    )
    text = read_text(paths.SETTINGS) if paths.SETTINGS.exists() else ""
    unchanged = text and flags == _read(paths.SETTINGS)
    ran = settings.as_list(known_start(data_dir).flags.get("enable"))
    further = [port for addon in machine.addons for port in addon.ports]
    if text and kept.machine_file is not None:
        text = settings.format_settings(kept.flags, text)
    return Wanted(
        settings=None if unchanged else settings.format_settings(flags, text),
        old_settings=text,
        machine_file=kept.machine_file,
        notes=kept.notes,
        data_dir=data_dir,
        address=address,
        master="master" in roles,
        node=node if "node" in roles else None,
        pod_ranges=pods,
        pod_ranges_in_use=tuple(last.pods.split(",")) if last else (),
        ranges=() if joining and not have else (*pods, *ranges.services.split(",")),
        listeners=(*listeners(machine), *((p.name, host.address, p.number) for p in further)),
        addon_ports=tuple(port.number for port in further),
        new_ports=tuple(p.number for a in machine.addons if a.name not in ran for p in a.ports),
        overlay="overlay" not in machine.disabled,
        trial=_trial(machine, node, values),
        addons=enabled,
        dns=_dns_arguments(machine, values),
    )


def _check_process_flags(machine: Machine, values: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if a `--*-arg` value names a flag that its process does not have.

    Otherwise the restart would fail, and after an edit of `config.yaml` there are no earlier
    settings to go back to.
    """
    for process in (each.name for each in plan(machine) if each.name in _PROCESS_FLAGS):
        option = _OPTIONS[_PROCESS_FLAGS[process]]
        for argument in values[_PROCESS_FLAGS[process]]:
            command = importlib.import_module(SUBCOMMANDS[process].module).command
            known = [flag for each in command.params for flag in (*each.opts, *each.secondary_opts)]
            flag = f"--{argument.lstrip('-').partition('=')[0]}"
            if flag not in known:
                similar = difflib.get_close_matches(flag, known, n=1)
                remedy = f"did you mean {similar[0][2:]}?" if similar else "see its --help"
                raise ConfigError(
                    f"nothing was changed: {_flag(option)} names {flag[2:]}, which is no flag of "
                    f"'wherry {process}'; {remedy}"
                )


def _dns_arguments(machine: Machine, values: Mapping[str, Any]) -> tuple[str, ...]:
    def dashed(arguments: Sequence[str]) -> tuple[str, ...]:
        return tuple(f"--{each.lstrip('-')}" for each in arguments)

    machine = replace(
        machine,
        service_cidr=Ranges.parse(values["cluster_cidr"], values["service_cidr"]).services,
        agent_flags=dashed(values["kubelet_arg"]),
        dns_flags=dashed(values["dns_arg"]),
    )
    return next((each.arguments for each in plan(machine) if each.name == "dns"), ())


def _trial(machine: Machine, node: Node, values: Mapping[str, Any]) -> Trial | None:
    if "node" not in machine.roles or {"overlay", "dns"} <= set(machine.disabled):
        return None
    arguments = (*values["kubelet_arg"], *values["dns_arg"])
    server = settings.argument(values["kubelet_arg"], "cluster-dns") or node.dns_addresses[0]
    return Trial(
        data_dir=machine.directory,
        endpoint=node.endpoint,
        runs_pod="overlay" not in machine.disabled,
        # Another address is that of the owner's DNS server, whose pods may not run yet.
        dns_address=server
        if server in node.dns_addresses and "dns" not in machine.disabled
        else "",
        cluster_domain=settings.argument(arguments, "cluster-domain") or "cluster.local",
    )


def _values(flags: Flags) -> dict[str, Any]:
    """Return click's parsed parameters of `wherry up` for `flags`, ignoring `machine.yaml`."""
    own = {flag: value for flag, value in flags.items() if flag != "data-dir"}
    return up.command.make_context("wherry up", ["--ephemeral", *_arguments(own)]).params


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
