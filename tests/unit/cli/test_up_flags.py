"""`wherry up`: where its flags come from, and what it refuses before it starts anything."""

import socket
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import pytest

from support.ports import claim_row
from wherry.api.errors import ConfigError
from wherry.cli.up import command
from wherry.machine.addons import find_addons, write_manifests
from wherry.machine.machine_file import JoinedMachine, format_machine
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.preflight import check_ports, parse_endpoint, run_preflight, why_no_runtime
from wherry.machine.process_plan import PORTS, MachineConfig, ports_from
from wherry.machine.up.node_upkeep import finish_interrupted_renewal

JOINED = JoinedMachine(ClusterHost("n1", "10.0.0.11"), ("10.0.0.1:6444", "10.0.0.2:6444"))


def flags(*arguments: object) -> dict[str, Any]:
    return command.make_context("up", [str(a) for a in arguments]).params


@pytest.fixture
def joined(tmp_path: Path) -> Path:
    (tmp_path / "machine.yaml").write_bytes(format_machine(JOINED))
    return tmp_path


def test_flags_default_to_the_values_saved_by_join(joined: Path) -> None:
    found = flags("--data-dir", joined)
    assert found["role"] == ("node",)
    assert found["runtime"] == "cri"
    assert (found["name"], found["address"]) == ("n1", "10.0.0.11")
    assert found["apiserver"] == JOINED.apiservers


def test_command_line_and_config_file_override_join_defaults(joined: Path) -> None:
    config = joined / "up.yaml"
    config.write_text("runtime: hollow\nmaster: [m=10.0.0.9]\nlog-level: debug\n")
    for arguments in (
        ("--config", config, "--data-dir", joined, "--name", "n2"),
        ("--data-dir", joined, "--name", "n2", "--config", config),
    ):
        found = flags(*arguments)
        assert (found["runtime"], found["log_level"]) == ("hollow", "debug")
        assert found["master"] == ("m=10.0.0.9",)
        assert (found["name"], found["address"]) == ("n2", "10.0.0.11")


def test_built_in_defaults_apply_without_a_joined_data_dir(tmp_path: Path) -> None:
    found = flags("--data-dir", tmp_path)
    assert (found["role"], found["runtime"], found["apiserver"]) == (
        ("master", "node"),
        "hollow",
        (),
    )


@pytest.mark.parametrize(
    ("text", "said"), [("colour: red", "no such flag: colour"), ("- a", "expected a mapping")]
)
def test_a_configuration_file_is_read_strictly(tmp_path: Path, text: str, said: str) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(text)
    with pytest.raises(click.BadParameter, match=said):
        flags("--config", path)


@pytest.fixture
def machine(tmp_path: Path) -> MachineConfig:
    return MachineConfig(
        host=ClusterHost("n1", "127.0.0.1"),
        directory=tmp_path,
        ports=ports_from(claim_row(len(PORTS))),
        roles=frozenset({"node"}),
        runtime="cri",
    )


def test_port_in_use_fails_only_the_role_that_needs_it(machine: MachineConfig) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", machine.ports["secure"]))
        taken.listen()
        check_ports(machine)
        with pytest.raises(ConfigError, match=r"\(secure\): Address already in use"):
            check_ports(replace(machine, roles=frozenset({"master"})))


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ("/run/c.sock", "unix:///run/c.sock"),
        ("unix:/run/c.sock", "unix:///run/c.sock"),
        ("unix:///run/c.sock", "unix:///run/c.sock"),
    ],
)
def test_runtime_endpoints_are_parsed_to_unix_sockets(given: str, used: str) -> None:
    assert parse_endpoint(given) == used


@pytest.mark.parametrize("text", ["", "tcp://127.0.0.1:1", "run/c.sock", "containerd"])
def test_non_socket_runtime_endpoints_are_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"--runtime-endpoint .*: expected a socket as unix:///"):
        parse_endpoint(text)


def test_unreachable_runtime_error_names_the_socket_and_cause(tmp_path: Path) -> None:
    path = tmp_path / "c.sock"
    assert f"at unix://{path} (No such file or directory)" in why_no_runtime(f"unix://{path}")
    with socket.socket(socket.AF_UNIX) as runtime:
        runtime.bind(str(path))
        assert "(Connection refused)" in why_no_runtime(f"unix://{path}")
        runtime.listen()
        assert why_no_runtime(f"unix://{path}") == ""


def test_missing_certificates_error_suggests_wherry_join(machine: MachineConfig) -> None:
    with pytest.raises(ConfigError, match=r"ca\.crt is missing: .* run 'wherry join TOKEN"):
        run_preflight(replace(machine, runtime="hollow"))
    with pytest.raises(ConfigError, match=r"agent-n1\.crt is missing: .* run 'wherry join TOKEN"):
        finish_interrupted_renewal(machine)


def test_disable_flag_accepts_k3s_component_names(tmp_path: Path) -> None:
    found = flags("--data-dir", tmp_path, "--disable=local-storage, coredns,", "--disable=overlay")
    assert found["disable"] == ("overlay", "dns", "local-path")
    with pytest.raises(
        click.BadParameter, match="no component 'traefik'; the components are: overlay, "
    ):
        flags("--data-dir", tmp_path, "--disable=traefik")


@pytest.mark.parametrize(
    ("given", "enabled"),
    [
        ([], ("backup",)),
        (["--enable=helm"], ("backup", "helm")),
        (["--disable=backup,dns", "--enable=helm"], ("helm",)),
        (["--enable="], ()),
    ],
)
def test_backups_end_only_at_the_owners_word(tmp_path: Path, given, enabled) -> None:
    write_manifests(tmp_path / "manifests", find_addons(["backup", "logging"]))
    assert flags("--data-dir", tmp_path, *given)["enable"] == enabled
    write_manifests(tmp_path / "manifests", find_addons(enabled))
    assert ("backup" in flags("--data-dir", tmp_path)["enable"]) == ("backup" in enabled)
