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
from wherry.machine.layout import ClusterHost
from wherry.machine.machine_file import JoinedMachine, format_machine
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


def test_what_join_found_out_is_the_default(joined: Path) -> None:
    found = flags("--data-dir", joined)
    assert found["role"] == ("node",)
    assert found["runtime"] == "cri"
    assert (found["name"], found["address"]) == ("n1", "10.0.0.11")
    assert found["apiserver"] == JOINED.apiservers


def test_the_command_line_and_a_configuration_file_win(joined: Path) -> None:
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


def test_without_a_joined_directory_nothing_changes(tmp_path: Path) -> None:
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


def test_a_port_is_missed_only_by_who_needs_it(machine: MachineConfig) -> None:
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
def test_endpoints_of_container_runtimes(given: str, used: str) -> None:
    assert parse_endpoint(given) == used


@pytest.mark.parametrize("text", ["", "tcp://127.0.0.1:1", "run/c.sock", "containerd"])
def test_endpoints_that_are_no_sockets(text: str) -> None:
    with pytest.raises(ConfigError, match=r"--runtime-endpoint .*: expected a socket as unix:///"):
        parse_endpoint(text)


def test_a_runtime_that_does_not_run_is_named(tmp_path: Path) -> None:
    path = tmp_path / "c.sock"
    assert f"at unix://{path} (No such file or directory)" in why_no_runtime(f"unix://{path}")
    with socket.socket(socket.AF_UNIX) as runtime:
        runtime.bind(str(path))
        assert "(Connection refused)" in why_no_runtime(f"unix://{path}")
        runtime.listen()
        assert why_no_runtime(f"unix://{path}") == ""


def test_a_machine_that_never_joined_is_told_to(machine: MachineConfig) -> None:
    with pytest.raises(ConfigError, match=r"ca\.crt is missing: .* run 'wherry join TOKEN"):
        run_preflight(replace(machine, runtime="hollow"))
    with pytest.raises(ConfigError, match=r"agent-n1\.crt is missing: .* run 'wherry join TOKEN"):
        finish_interrupted_renewal(machine)


def test_parts_to_disable_may_have_the_names_of_k3s(tmp_path: Path) -> None:
    found = flags("--data-dir", tmp_path, "--disable=local-storage, coredns,", "--disable=overlay")
    assert found["disable"] == ("overlay", "dns", "local-path")
    with pytest.raises(
        click.BadParameter, match="no component 'traefik'; the components are: overlay, "
    ):
        flags("--data-dir", tmp_path, "--disable=traefik")
