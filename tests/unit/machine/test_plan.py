"""Which processes a machine runs."""

from dataclasses import replace
from pathlib import Path

import pytest

from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import (
    PORTS,
    MachineConfig,
    plan_processes,
    ports_from,
    required_listen_ports,
)

ONE = ClusterHost("m1", "10.0.0.1")
TWO = ClusterHost("m2", "10.0.0.2")
MASTER = MachineConfig(
    host=ONE,
    directory=Path("/d"),
    ports=dict(PORTS),
    roles=frozenset({"master"}),
    masters=(TWO, ONE),
)
MASTERS = ["store", "apiserver", "scheduler", "controller-manager"]


@pytest.mark.parametrize(
    ("machine", "names"),
    [
        pytest.param(MASTER, MASTERS, id="master"),
        pytest.param(replace(MASTER, ephemeral=True), MASTERS[1:], id="ephemeral has no store"),
        pytest.param(
            replace(MASTER, roles=frozenset({"master", "node"})), [*MASTERS, "agent"], id="hollow"
        ),
        pytest.param(
            replace(MASTER, roles=frozenset({"node"}), runtime="cri"),
            ["overlay", "agent", "proxy", "dns"],
            id="node",
        ),
    ],
)
def test_processes_are_chosen_by_machine_role(machine: MachineConfig, names: list[str]) -> None:
    assert [p.name for p in plan_processes(machine)] == names


def flags(machine: MachineConfig, name: str) -> list[str]:
    return list(next(p for p in plan_processes(machine) if p.name == name).arguments)


def values(arguments: list[str], flag: str) -> list[str]:
    return [arguments[i + 1] for i, a in enumerate(arguments) if a == flag]


def test_the_proxy_gets_the_flags_of_the_user() -> None:
    node = replace(
        MASTER, roles=frozenset({"node"}), runtime="cri", arguments={"proxy": ("--resync=5",)}
    )
    assert "--resync=5" in flags(node, "proxy")


def test_clients_use_an_endpoint_file_with_the_local_master_first() -> None:
    assert values(flags(MASTER, "scheduler"), "--apiserver") == ["file:///d/apiservers"]
    assert MASTER.grpc_endpoints == ["10.0.0.1:6444", "10.0.0.2:6444"]


@pytest.mark.parametrize("name", ["scheduler", "controller-manager"])
def test_holders_of_leases_prefer_their_own_api_server(name: str) -> None:
    assert values(flags(MASTER, name), "--preferred-apiserver") == MASTER.grpc_endpoints[:1]


def test_joined_master_starts_its_store_with_cluster_state_existing() -> None:
    joined = replace(MASTER, joins=True)
    assert values(flags(joined, "store"), "--initial-cluster-state") == ["existing"]
    assert not values(flags(MASTER, "store"), "--initial-cluster-state")


def test_a_master_applies_the_manifests_in_its_data_directory() -> None:
    assert values(flags(MASTER, "controller-manager"), "--manifests") == ["/d/manifests"]


def test_the_apiserver_falls_back_to_the_other_stores() -> None:
    assert values(flags(MASTER, "apiserver"), "--store") == [
        "unix:///d/store.sock,file:///d/stores"
    ]
    assert MASTER.other_store_endpoints == ["10.0.0.2:2381"]
    ephemeral = replace(MASTER, ephemeral=True)
    assert values(flags(ephemeral, "apiserver"), "--store") == ["memory://"]


def test_no_two_ports_are_equal() -> None:
    assert len(set(PORTS.values())) == len(PORTS)
    assert len(set(ports_from(20000).values())) == len(PORTS)


def test_a_node_listens_on_its_own_ports_only() -> None:
    node = replace(MASTER, roles=frozenset({"node"}), runtime="cri")
    names = {name for name, _, _ in required_listen_ports(node)}
    assert names == {"agent", "agent-health", "overlay-health", "proxy-health", "dns-health"}
    assert ("secure", "10.0.0.1", 6443) in required_listen_ports(MASTER)
    assert ("scheduler-health", "127.0.0.1", 10259) in required_listen_ports(MASTER)
    assert "peer" not in {
        name for name, _, _ in required_listen_ports(replace(MASTER, ephemeral=True))
    }


def test_joined_node_uses_its_configured_api_servers() -> None:
    joined = replace(
        MASTER, roles=frozenset({"node"}), runtime="cri", apiservers=("10.0.0.9:7444",)
    )
    assert joined.grpc_endpoints == ["10.0.0.9:7444"]
    assert joined.is_worker
    hollow = replace(joined, runtime="hollow")
    assert values(flags(hollow, "agent"), "--cert-file") == ["/d/pki/agent-m1.crt"]
    assert not replace(MASTER, roles=frozenset({"master", "node"}), runtime="cri").is_worker


def test_signing_flags_are_set_only_on_masters_with_the_ca_key() -> None:
    assert values(flags(MASTER, "controller-manager"), "--cluster-signing-key-file") == [
        "/d/pki/ca.key"
    ]
    without = flags(replace(MASTER, signs=False), "controller-manager")
    assert not any("signing" in flag for flag in without)


BOTH = replace(MASTER, roles=frozenset({"master", "node"}), runtime="cri")


@pytest.mark.parametrize("name", [each.name for each in plan_processes(BOTH)])
def test_user_flags_for_a_process_come_after_the_generated_ones(name: str) -> None:
    machine = replace(BOTH, arguments={name: ("--log-level=debug",)})
    assert [
        each.name for each in plan_processes(machine) if "--log-level=debug" in each.arguments
    ] == [name]
    assert flags(machine, name)[-3] == "--log-level=debug"  # the health port is the supervisor's


@pytest.mark.parametrize(
    ("part", "process", "gained", "lost"),
    [
        (
            "overlay",
            "controller-manager",
            {"--allocate-node-cidrs", "--cluster-cidr=10.244.0.0/16"},
            set(),
        ),
        ("proxy", "agent", set(), {"--proxy-state-dir", "/d/proxy", "--metrics-of=proxy=10256"}),
        ("dns", "proxy", {"--cluster-dns="}, set()),
        ("dns", "apiserver", {"--no-dns-service"}, set()),
        ("servicelb", "controller-manager", {"--controllers=-service-lb-controller,*"}, set()),
        ("local-path", "controller-manager", {"--controllers=-local-path-provisioner,*"}, set()),
    ],
)
def test_disabled_component_drops_its_process_and_adjusts_flags(
    part: str, process: str, gained: set[str], lost: set[str]
) -> None:
    machine = replace(BOTH, disabled=(part,))
    assert [p.name for p in plan_processes(machine)] == [
        p.name for p in plan_processes(BOTH) if p.name != part
    ]
    before = set(flags(BOTH, process))
    after = set(flags(machine, process))
    assert (after - before, before - after) == (gained, lost)


def test_disabling_a_controller_keeps_the_users_controllers_flag() -> None:
    machine = replace(
        BOTH, disabled=("servicelb",), arguments={"controller-manager": ("--controllers=job",)}
    )
    chosen = [each for each in flags(machine, "controller-manager") if "--controllers" in each]
    assert chosen == ["--controllers=-service-lb-controller", "--controllers=job"]


def test_dns_serves_the_domain_that_the_agent_gives_to_pods() -> None:
    machine = replace(BOTH, arguments={"agent": ("--cluster-domain=home.arpa", "--max-pods=9")})
    assert set(flags(machine, "dns")) - set(flags(BOTH, "dns")) == {"--cluster-domain=home.arpa"}
