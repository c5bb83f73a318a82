"""One source of settings, the machine's address, and the tables of ports and names."""

import ast
import re
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
import yaml
from click.testing import CliRunner

from source_roots import SOURCE_FOLDERS
from support import ROOT
from wherry.agent.images.registries import HEADER
from wherry.api.errors import ConfigError
from wherry.cli import up
from wherry.controllers.load_balancer.allocation import HOST_PORTS
from wherry.machine import addons, ports
from wherry.machine.backup.archive_metadata import LastStart
from wherry.machine.backup.last_restore import record_restored_files
from wherry.machine.datastore.flags import ENDPOINT, FILES
from wherry.machine.file_ownership import other_files, own_files
from wherry.machine.install import paths, steps
from wherry.machine.install.checks import run_preflight_checks
from wherry.machine.install.desired_state import desired_installation as wanted_from
from wherry.machine.install.facts import Installed, MachineFacts, SoftwareEnvironment
from wherry.machine.install.record import Record
from wherry.machine.install.removal import plan_removal
from wherry.machine.masters.address_files import write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import PORTS, MachineConfig, plan_processes
from wherry.machine.settings.files import merge_machine_yaml
from wherry.machine.settings.flags import build_settings, parse_up_arguments
from wherry.machine.settings.machine_config import machine_of
from wherry.machine.up.address_detection import choose_address

JOINED = """\
# Written by 'wherry join'
role: [master]
runtime: cri
name: m2
address: 198.51.100.2
enable: [ingress]
kube-apiserver-arg: [encryption-provider-config=/e.yaml]
"""


def wanted(directory: Path, flags: str = ""):
    return wanted_from(parse_up_arguments([f"--data-dir={directory}", *flags.split()]))


def write(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)


@pytest.mark.parametrize("order", [1, -1])
def test_up_warns_when_config_yaml_overrides_machine_yaml(tmp_path, caplog, order):
    (tmp_path / "machine.yaml").write_text("kubelet-arg: [a=1, b=1]\nname: x\nnodes: 3")
    (tmp_path / "config.yaml").write_text("kubelet-arg: [b=2]\nname: y\nnodes: 3")
    flags = [f"--data-dir={tmp_path}", f"--config={tmp_path}/config.yaml"][::order]
    found = up.command.make_context("wherry up", flags).params
    assert (found["kubelet_arg"], found["name"]) == (("a=1", "b=2"), "y")
    assert re.findall(r"machine.yaml: (.*) has no effect", caplog.text) == [
        "kubelet-arg b=1",
        "name x",
    ]


def test_an_installation_adds_to_the_settings_that_a_master_got_when_it_joined(tmp_path):
    (tmp_path / "machine.yaml").write_text(JOINED)
    found = wanted(tmp_path, "--enable helm --kube-apiserver-arg audit-log-path=/a")
    kept = yaml.safe_load(found.settings)
    assert kept["enable"] == ["ingress", "helm"]
    assert kept["kube-apiserver-arg"] == ["encryption-provider-config=/e.yaml", "audit-log-path=/a"]
    assert set(yaml.safe_load(found.machine_file)) == {"role", "runtime", "name", "address"}
    assert found.machine_file.startswith("# Written by 'wherry join'")
    assert (found.address, found.node, found.trial) == ("198.51.100.2", None, None)


def test_a_setting_of_the_machine_file_can_be_removed(tmp_path):
    (tmp_path / "machine.yaml").write_text(JOINED)
    found = wanted(tmp_path, "--enable=")
    assert (found.addons, "enable" in found.settings + found.machine_file) == ((), False)


def test_restored_flags_move_into_the_installation_settings(tmp_path):
    (tmp_path / "machine.yaml").write_text(
        "name: m\naddress: 198.51.100.2\nkubelet-arg: [max-pods=50]\nruntime-endpoint: /other.sock"
    )
    (tmp_path / "restore.unstarted").touch()
    found = wanted(tmp_path, "--dns-arg upstream=198.51.100.3")
    kept = yaml.safe_load(found.settings)
    assert (kept["name"], kept["kubelet-arg"][-1], found.machine_file) == ("m", "max-pods=50", "")
    assert found.has_own_runtime


def test_etcds_flags_outlast_a_restore_but_not_a_join_without_them(tmp_path):
    own = {ENDPOINT: "https://198.51.100.9", **dict.fromkeys(FILES, "/etcd.pem")}
    (tmp_path / "restore.unstarted").touch()
    assert merge_machine_yaml(own, tmp_path).flags == own
    (tmp_path / "restore.unstarted").unlink()
    (tmp_path / "machine.yaml").write_text(JOINED)
    assert own.keys().isdisjoint(merge_machine_yaml(own, tmp_path, newer=True).flags)
    (tmp_path / "machine.yaml").write_text(JOINED + yaml.safe_dump(own))
    assert "datastore" not in wanted(tmp_path, "--datastore-endpoint=").settings


def test_settings_unsupported_by_install_are_rejected(tmp_path):
    (tmp_path / "machine.yaml").write_text("nodes: 3")
    with pytest.raises(ConfigError, match="cannot take nodes"):
        wanted(tmp_path)


@pytest.mark.parametrize(
    ("flags", "kept"), [("", "auto"), ("--address 198.51.100.2", "198.51.100.2")]
)
def test_only_an_explicit_address_is_saved_in_the_settings(tmp_path, flags, kept):
    assert yaml.safe_load(wanted(tmp_path, flags).settings)["address"] == kept


@pytest.mark.parametrize(
    ("last", "now"), [("127.0.0.7", "127.0.0.7"), ("198.51.100.2", "127.0.0.1")]
)
def test_an_address_is_detected_again_once_it_is_gone(tmp_path, last, now):
    start = LastStart({"address": last}, str(tmp_path), "/")
    (tmp_path / "last-start.json").write_bytes(msgspec.json.encode(start))
    assert choose_address(tmp_path, ["127.0.0.1:6444"]) == now


def test_only_the_remedy_module_advises_starting_wherry_up():
    """On an installed machine, such a sentence names a command that is refused."""
    advises = re.compile(r"(?i)(start|stop) 'wherry up'|start it: wherry up|to 'wherry up' as")
    roots = SOURCE_FOLDERS
    found = {
        path.name
        for root in roots
        for path in root.rglob("*.py")
        if advises.search(text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Constant) and advises.search(str(node.value))
    }
    assert found == {"remedy_messages.py"}


def test_data_dir_that_ran_real_containers_refuses_a_hollow_start(tmp_path):
    (tmp_path / "overlay").mkdir()
    done = CliRunner().invoke(up.command, ["--data-dir", str(tmp_path), "--address=198.51.100.2"])
    assert "has run real containers" in str(done.exception)


@pytest.mark.parametrize("flags", ["--disable network-policy", "--disable-network-policy"])
def test_network_policies_have_a_switch_of_their_own(tmp_path, flags):
    values = parse_up_arguments([*flags.split(), "--runtime=cri"])
    assert values["disable"] == ["network-policy"]
    machine = machine_of(build_settings(values), tmp_path, "192.0.2.1")
    planned = {each.name: each.arguments for each in plan_processes(machine)}
    assert "--no-network-policy" in planned["proxy"]
    assert "--proxy-state-dir" not in planned["agent"]  # new pods do not wait for the proxy


@pytest.mark.parametrize(
    ("flags", "tried"),
    [
        ("", (True, "10.96.0.10", "cluster.local")),
        ("--service-cidr 10.43.0.0/16 --kubelet-arg cluster-domain=a", (True, "10.43.0.10", "a")),
        ("--disable dns", (True, "", "cluster.local")),
        ("--kubelet-arg cluster-dns=169.254.20.10", (True, "", "cluster.local")),
        ("--disable overlay", (False, "10.96.0.10", "cluster.local")),
        ("--disable overlay,coredns", (False, "", "cluster.local")),
        ("--role master", None),
    ],
)
def test_post_install_check_skips_disabled_components(tmp_path, flags, tried):
    trial = wanted(tmp_path, flags).trial
    assert (trial and (trial.runs_pod, trial.dns_address, trial.cluster_domain)) == tried


@pytest.mark.parametrize(
    ("running", "ran", "refused"), [(False, True, True), (True, False, True), (True, True, False)]
)
def test_add_on_port_is_checked_unless_the_add_on_already_ran(tmp_path, running, ran, refused):
    start = LastStart({"enable": ["mesh"] if ran else []}, str(tmp_path), "/")
    (tmp_path / "last-start.json").write_bytes(msgspec.json.encode(start))
    facts = MachineFacts(
        software=SoftwareEnvironment(directory=tmp_path, python="python3"), now=1.8e9
    )
    facts = replace(facts, installed=Installed(running=running), taken={15012: "in use"})
    found = run_preflight_checks(wanted(tmp_path, "--enable mesh"), facts)
    assert any(each.check == "ports" and "addon-mesh" in each.message for each in found) == refused


@pytest.mark.parametrize(
    ("was", "flags", "remedy"),
    [
        (None, "--cluster-cidr 10.42.0.0/16", None),
        ({}, "", None),
        ({}, "--cluster-cidr 10.42.0.0/16", "10.244.0.0/16"),
        ({"cluster-cidr": "10.42.0.0/16"}, "--cluster-cidr 10.42.0.0/16", None),
        ({"cluster-cidr": "10.42.0.0/16"}, "", "10.42.0.0/16"),
    ],
)
def test_a_master_keeps_the_pod_range_of_its_last_start(tmp_path, was, flags, remedy):
    if was is not None:
        recorded = {**was, "service-cidr": "10.96.0.0/12"}
        write_masters(tmp_path, ClusterFile((ClusterHost("m1", "198.51.100.1"),), recorded))
    facts = MachineFacts(
        software=SoftwareEnvironment(directory=tmp_path, python="python3"), now=1.8e9
    )
    found = [
        each
        for each in run_preflight_checks(wanted(tmp_path, flags), facts)
        if each.check == "ranges"
    ]
    advised = [(each.fatal, each.message.rpartition("--cluster-cidr ")[2]) for each in found]
    assert advised == ([(True, remedy)] if remedy else [])


def test_the_example_firewall_and_the_load_balancer_know_every_port():
    own = (*ports.TCP, *ports.TUNNELS, *ports.DNS)
    further = [
        port for addon in addons.find_addons(addons.installed_addons()) for port in addon.ports
    ]
    example = (ROOT / "scripts/provision/firewall.nft").read_text()
    for port in (port for port in (*own, *further) if port.clients):
        assert re.search(rf"(?m)^ +[^#\n]*{port.protocol.lower()}[^#\n]* {port.number}\b", example)
    for port in (*ports.TCP, *ports.TUNNELS):
        assert port.number in HOST_PORTS[port.protocol], port


def test_no_load_balancer_gets_an_add_ons_port(tmp_path):
    host = ClusterHost("m", "198.51.100.2")
    mesh = addons.find_addons(["mesh"])
    machine = MachineConfig(
        host, tmp_path, PORTS, frozenset({"master"}), masters=(host,), addons=mesh
    )
    (manager,) = (each for each in plan_processes(machine) if each.name == "controller-manager")
    assert "--service-lb-reserved-port=15012" in manager.arguments


@pytest.mark.parametrize("text", ["http", "0", "70000", "80,81"])
def test_invalid_port_numbers_are_rejected(text):
    with pytest.raises(ValueError, match="is not a port number"):
        ports.parse_ports(text, "addon-x")


def test_purge_removes_wherry_files_and_lists_remaining_user_files(tmp_path):
    data = tmp_path / "data"
    certs = tmp_path / "certs.d"
    ours = ["logs/store.log", "logs/addon-mesh.log.1", "snapshots/m-20270115T030000Z-48.snap"]
    ours += ["history/history.db", "files/etc/wherry/encryption.yaml", "pki/ca.key", "lock"]
    restored = ["files/srv/audit.yaml", "policy.yaml"]
    owners = ["logs/nginx.log", "snapshots/mine.snap", "files/srv/cv.pdf", "archive/wherry.tar"]
    owners += ["last-year.json", "thesis.unfinished"]
    write(data, *ours, *restored, *owners)
    record_restored_files(data, restored)
    write(certs, "mine/hosts.toml", "mine/ca.crt", "agents/wherry-a-ca.pem")
    (certs / "agents/hosts.toml").write_bytes(HEADER)

    own = own_files(data, certs)
    names = frozenset(path.name for path in data.iterdir())
    installed = Installed(data=names, own_files=own, others=other_files(data, own, certs))
    planned = plan_removal(Record(data_dir=str(data)), installed, purge=True)
    removed = [step.path for step in planned if isinstance(step, steps.RemovePath)]

    files = (path for path in tmp_path.rglob("*") if path.is_file())
    left = {path for path in files if not any(map(path.is_relative_to, removed))}
    assert left == {*(data / name for name in owners), *(certs / "mine").iterdir()}
    assert all(any(map(path.is_relative_to, installed.others)) for path in left)
    assert paths.CERTS not in removed


@pytest.mark.parametrize(
    ("flag", "said"),
    [
        ("--kubelet-arg=max-pod=5", "max-pod is no flag of 'wherry agent'; did you mean max-pods"),
        ("--dns-arg=--xyz", "xyz is no flag of 'wherry dns'; see its --help"),
        ("--store-arg=xyz=1", "'wherry store'"),
    ],
)
def test_an_unknown_flag_of_a_process_is_refused_before_the_restart(tmp_path, flag, said):
    with pytest.raises(ConfigError, match=said):
        wanted(tmp_path, flag)


def test_flags_of_a_process_that_does_not_run_are_not_checked(tmp_path):
    assert "xyz" in wanted(tmp_path, "--disable=dns --dns-arg=xyz=1").settings
