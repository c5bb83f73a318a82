"""What `wherry install` and `wherry uninstall` decide, for machines that are values."""

import errno
import os
import tomllib
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

import click
import msgspec
import pytest
from click.testing import CliRunner

from support.network.fakes import FakeIptables
from wherry.api.errors import ConfigError
from wherry.api.mesh import PILOT_PORT
from wherry.cli import install, up
from wherry.host.ruleset import parse_save
from wherry.kinds.schema import descriptions
from wherry.machine import preflight
from wherry.machine.backup.archive_metadata import LastStart
from wherry.machine.default_directory import installed_directory
from wherry.machine.install import (
    file_templates,
    firewall,
    leftover_netfilter_rules,
    legacy_provisioning,
    packages,
    paths,
    virtualenv,
)
from wherry.machine.install import steps as do
from wherry.machine.install.checks import run_preflight_checks
from wherry.machine.install.desired_state import desired_installation as wanted_from
from wherry.machine.install.facts import (
    DesiredInstallation,
    Installed,
    MachineFacts,
    SoftwareEnvironment,
)
from wherry.machine.install.install_plan import plan_install
from wherry.machine.install.machine_inspection import can_swap_secrets, observe_installed
from wherry.machine.install.record import InstalledNode, Record, digest, format_record, parse_record
from wherry.machine.install.removal import plan_removal
from wherry.machine.install.system_commands import run
from wherry.machine.settings.flag_merging import format_settings, merge_given_flags
from wherry.machine.settings.flags import parse_up_arguments
from wherry.machine.settings.install_settings import (
    settings_from_manual_start,
    with_install_defaults,
)
from wherry.process.flags_from_yaml import parse_flags

GIB = 1 << 30
NODE = InstalledNode(endpoint=paths.OWN_ENDPOINT)
WANTED = DesiredInstallation(
    settings="runtime: cri\n",
    data_dir=paths.DATA,
    address="192.168.1.10",
    master=True,
    node=NODE,
    pod_ranges=("10.244.0.0/16",),
    ranges=("10.244.0.0/16", "10.96.0.0/12"),
    listeners=(("secure", "192.168.1.10", 6443), ("etcd", "192.168.1.10", 2379)),
)
FACTS = MachineFacts(
    software=SoftwareEnvironment(directory=paths.LIB / "new", python="/usr/bin/python3"),
    programs={name: f"/usr/bin/{name}" for name in packages.PROGRAMS},
    now=1.8e9,
    addresses=(("eth0", IPv4Interface("192.168.1.10/24")),),
    routes=(("eth0", IPv4Network("192.168.1.0/24")), ("tun0", IPv4Network("0.0.0.0/1"))),
)
RAN_PODS = frozenset({"pki", "apiservers", "overlay"})
RECORD = Record(data_dir=str(paths.DATA), node=NODE)
OLD_UNIT = """\
[Unit]
Description=Wherry: master and node
After=network-online.target containerd.service
Wants=network-online.target containerd.service

[Service]
ExecStart=/opt/wherry/.venv/bin/wherry up --role master --role node --runtime cri --name m \
--address 192.168.1.10 --master m=192.168.1.10 --data-dir /var/lib/wherry \
--runtime-endpoint unix:///run/containerd/containerd.sock
Restart=always
RestartSec=2
# Pods outlive the processes that started them.
KillMode=mixed
Delegate=yes
OOMScoreAdjust=-900

[Install]
WantedBy=multi-user.target
"""


def having(**installed) -> MachineFacts:
    return replace(FACTS, installed=Installed(**installed))


def with_unit(text: str, **more) -> MachineFacts:
    return having(unit=text, files={paths.UNIT: digest(text.encode())}, **more)


def paths_of(steps, kind) -> set[Path]:
    return {step.path for step in steps if isinstance(step, kind)}


def after(steps) -> Installed:
    """The machine after an installation, as far as its files go."""
    record = steps[0].record
    files = {}
    for step in steps:
        if isinstance(step, do.WriteFile):
            files[step.path] = digest(step.text.encode())
            record = record.with_file(step.path, files[step.path])
    return Installed(record=parse_record(format_record(record)), files=files)


@pytest.mark.parametrize(
    ("facts", "name", "fatal", "remedy"),
    [
        (replace(FACTS, no_memory_cgroup="add it"), "memory-cgroup", True, "add it"),
        (replace(FACTS, missing_modules=("vxlan",)), "modules", True, "linux-modules-extra"),
        (
            replace(FACTS, missing_modules=("vxlan",), knows_modules=False),
            "modules",
            False,
            "reboot",
        ),
        (replace(FACTS, taken={2379: "in use"}), "ports", True, "sport = :2379"),
        (replace(FACTS, holder="'wherry up' (pid 7)"), "ports", True, "pid 7"),
        (replace(FACTS, addresses=()), "address", True, "--address"),
        (replace(FACTS, routes=(("eth0", IPv4Network("10.100.0.0/24")),)), "ranges", True, "10.96"),
        (replace(FACTS, swaps_secrets=True), "swap", False, "swapon --show"),
        (replace(FACTS, now=86400), "clock", True, "1970-01-02"),
        (replace(FACTS, synchronised=False), "clock", False, "set-ntp"),
        (replace(FACTS, space={paths.DATA: (GIB // 2, GIB)}), "space", True, "--data-dir"),
        (replace(FACTS, space={paths.DATA: (2 * GIB, 50 * GIB)}), "space", False, "evicts"),
        (replace(FACTS, devices=frozenset({"cni0"})), "other-cluster", True, "k3s-killall.sh"),
        (replace(FACTS, cni_files=("10-flannel.conflist",)), "other-cluster", True, "--disable"),
        (having(other_kubelet="k3s-server"), "other-cluster", True, "k3s-server"),
        (replace(FACTS, manager=None, programs={}), "programs", True, "containerd, runc"),
        (having(data=RAN_PODS), "runtime", True, "containerd.sock"),
        (having(record=Record(data_dir="/srv", node=NODE)), "runtime", True, "/srv"),
        (with_unit(OLD_UNIT + "Alias=k8s.service\n"), "unit", True, "drop-in"),
        (having(overrides=(Path("override.conf"),)), "unit", True, "override.conf"),
    ],
)
def test_preflight_reports_each_problem_with_a_remedy(facts, name, fatal, remedy) -> None:
    (found,) = run_preflight_checks(WANTED, facts)
    assert (found.check, found.fatal) == (name, fatal)
    assert remedy in found.message


def test_preflight_ignores_ports_and_devices_of_the_existing_installation() -> None:
    assert run_preflight_checks(WANTED, FACTS) == []
    running = replace(
        having(record=RECORD, running=True),
        taken={6443: "in use"},
        devices=frozenset({"cni0"}),
        routes=(("cni0", IPv4Network("10.244.0.0/24")),),
        cni_files=(paths.CNI_FILE.name, "87-podman.conflist"),
    )
    assert run_preflight_checks(WANTED, running) == []


@pytest.mark.parametrize(
    ("controllers", "missing"), [("cpuset cpu io pids", True), ("cpu memory", False), (None, True)]
)
def test_preflight_detects_a_missing_memory_cgroup(tmp_path, controllers, missing) -> None:
    if controllers:
        (tmp_path / "cgroup.controllers").write_text(controllers)
    assert ("cgroup_enable=memory" in preflight.why_no_memory_cgroup(tmp_path)) == missing


@pytest.mark.parametrize(
    ("release", "lacks", "names"),
    [
        ("ID=debian", {"nft"}, ("nftables",)),
        ("ID=ubuntu\nID_LIKE=debian", {"containerd"}, ("containerd",)),
        ('ID=raspbian\nID_LIKE="debian"', {"wg"}, ("wireguard-tools",)),
        ("ID=fedora", {"iptables", "conntrack"}, ("iptables-nft", "conntrack-tools")),
    ],
)
def test_packages_are_installed_for_missing_programs_only(release, lacks, names) -> None:
    system, manager = packages.detect_distribution(release)
    programs = {name: at for name, at in FACTS.programs.items() if name not in lacks}
    steps = plan_install(WANTED, replace(FACTS, system=system, manager=manager, programs=programs))
    assert [s.names for s in steps if isinstance(s, do.InstallPackages)] == [names]
    assert "--no-remove" in packages.install_command("apt", names)


def test_network_namespaces_lie_where_cni_daemons_look_for_them() -> None:
    config = file_templates.containerd_config(paths.DATA, systemd_cgroup=True, restrict_oom=False)
    cri = tomllib.loads(config)["plugins"]["io.containerd.grpc.v1.cri"]
    assert not cri.get("netns_mounts_under_state_dir")


def test_bundled_containerd_shares_no_directory_with_the_system_one() -> None:
    odd = Path('/srv/my "data" 100%')
    config = tomllib.loads(
        file_templates.containerd_config(odd, systemd_cgroup=True, restrict_oom=False)
    )
    assert config["root"] == f"{odd}/containerd"
    assert not {"/run/containerd", "/etc/containerd", "/var/lib/containerd"} & {
        "/".join(word.split("/")[:depth]) for word in str(config).split("'") for depth in (3, 4)
    }
    assert 'RequiresMountsFor="/srv/my \\"data\\" 100%%"' in file_templates.render_service_unit(
        None, odd
    )


def test_upgrade_rewrites_its_own_files_and_keeps_user_edited_ones() -> None:
    was = after(plan_install(WANTED, FACTS))
    edited = {paths.CONTAINERD_CONFIG: "edited", paths.COMMAND: "pipx's"}
    old = replace(was, files={**was.files, **edited}, environments=(FACTS.software.directory,))
    newer = replace(FACTS.software, directory=paths.LIB / "newer")
    steps = plan_install(
        replace(WANTED, settings=None), replace(FACTS, installed=old, software=newer)
    )
    assert paths_of(steps, do.WriteFile) == {paths.LAUNCHER, paths.KUBECTL_WHY}
    (wait,) = (step for step in steps if isinstance(step, do.WaitReady))
    assert paths_of(wait.otherwise, do.WriteFile) == {paths.LAUNCHER}


def test_a_provisioned_host_keeps_its_flags_and_its_runtime() -> None:
    unit = OLD_UNIT.replace(" --name m ", " --name m --ingress \\\n --tls-san 'a b' ")
    kept = settings_from_manual_start(parse_up_arguments(legacy_provisioning.unit_flags(unit)))
    assert with_install_defaults(kept, address="10.0.2.15", joined=None) == {
        "role": ["master", "node"],
        "runtime": "cri",
        "name": "m",
        "address": "192.168.1.10",
        "data-dir": "/var/lib/wherry",
        "runtime-endpoint": paths.MACHINE_ENDPOINT,
        "ingress": True,
        "tls-san": ["a b"],
    }
    wanted = replace(WANTED, node=InstalledNode(endpoint=paths.MACHINE_ENDPOINT))
    facts = with_unit(unit, running=True, data=RAN_PODS)
    assert run_preflight_checks(wanted, facts) == []
    steps = plan_install(wanted, facts)
    assert [s.service for s in steps if isinstance(s, do.RestartService)] == ["wherry"]
    assert paths.UNIT in paths_of(steps, do.WriteFile)
    assert not [path for path in paths_of(steps, do.WriteFile) if "containerd" in str(path)]


@pytest.mark.parametrize(
    ("kept", "given", "result"),
    [
        ({"enable": ["ingress"]}, "", {"enable": ["ingress"]}),
        ({"enable": ["ingress"]}, "--enable logs", {"enable": ["ingress", "logs"]}),
        ({"enable": ["ingress"]}, "--enable=", {}),
        ({"dns-arg": ["a=1", "b=1"]}, "--dns-arg a=2", {"dns-arg": ["b=1", "a=2"]}),
        ({"dns-arg": ["a=1", "b=1"]}, "--dns-arg a=1", {"dns-arg": ["a=1", "b=1"]}),
        ({"role": ["master", "node"]}, "--role master", {"role": ["master"]}),
        ({"name": "a"}, "--name 0012 --disable dns", {"name": "0012", "disable": ["dns"]}),
        ({"data-dir": "/srv"}, "--data-dir=", {}),
    ],
)
def test_settings_are_kept_and_read_back_by_up(kept, given, result) -> None:
    assert merge_given_flags(kept, parse_up_arguments(given.split())) == result
    text = format_settings(result, "name: a  # the owner's\n")
    assert text.startswith("# the owner's\n")
    read = parse_flags(up.command, text, home="/")
    assert {name.replace("_", "-"): value for name, value in read.items()} == result


def test_joined_machine_keeps_name_and_address_only_in_machine_yaml() -> None:
    joined = {"role": ["node"], "name": "n", "address": "192.168.1.11"}
    assert (
        not joined.keys() & with_install_defaults(joined, address="10.0.2.15", joined=joined).keys()
    )


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--join 127.0.0.1", "--token"),
        ("--token x", "--join"),
        ("--ephemeral", "only"),
        ("--no-such-flag", "No such option"),
        ('--registry-mirror a"b', "HOST:PORT"),
    ],
)
def test_invalid_flags_are_rejected_before_preflight(flags, message) -> None:
    done = CliRunner().invoke(install.command, ["--dry-run", *flags.split()], standalone_mode=False)
    assert isinstance(done.exception, click.UsageError | ConfigError)
    assert message in str(done.exception)


def test_only_missing_firewall_rules_are_added_and_later_removed() -> None:
    shown = "Added user rules:\nufw allow 22/tcp\nufw allow from 10.244.0.0/16 comment 'mine'\n"
    facts = replace(FACTS, firewall=firewall.Firewall("ufw", firewall.parse_ufw(shown)))
    added = [s.rule for s in plan_install(WANTED, facts) if isinstance(s, do.ChangeFirewall)]
    assert [" ".join(firewall.rule_commands(rule, "remove")[0]) for rule in added] == [
        "ufw delete allow from 192.168.1.0/24 to any port 6443 proto tcp",
        "ufw route delete allow from 10.244.0.0/16",
    ]
    record = Record(data_dir=str(paths.DATA), node=NODE, firewall=tuple(added))
    without = plan_install(
        replace(WANTED, firewall=False), replace(facts, installed=Installed(record=record))
    )
    for steps in (without, plan_removal(record, Installed(), purge=False)):
        changes = [s for s in steps if isinstance(s, do.ChangeFirewall)]
        assert changes == [do.ChangeFirewall(rule, add=False) for rule in added]


def test_uninstall_removes_installed_files_and_data_only_with_purge() -> None:
    was = after(plan_install(WANTED, having(present=frozenset({paths.KUBELET}))))
    names = frozenset({"store", "agent", "photos"})
    now = replace(was, files={**was.files, paths.MODULES: "edited"}, data=names)
    plain, purge = (plan_removal(now.record, now, purge=each) for each in (False, True))
    program = {paths.UNIT, paths.RUNTIME_UNIT, paths.QUIET_MOUNTS, paths.COMMAND, paths.LIB}
    assert paths_of(plain, do.RemovePath) == {
        *program,
        paths.KUBECTL_WHY,
        paths.RUN,
        paths.CNI_FILE,
        paths.CNI_ADDRESSES,
    }
    assert do.Note("volumes stay in /var/lib/wherry/agent/storage") in plain
    assert paths_of(purge, do.RemovePath) - paths_of(plain, do.RemovePath) == {
        *(paths.DATA / "store", paths.DATA / "agent", *paths.POD_TREES[1:]),
        *(paths.SETTINGS, paths.CONTAINERD_CONFIG, paths.RECORD),
    }
    kinds = [type(step) for step in purge]
    assert kinds.index(do.RemovePods) < kinds.index(do.Unmount) < kinds.index(do.RemovePath)


def test_purge_removes_the_replaced_stores_of_all_releases() -> None:
    ours = {"store.replaced-1", "store.before-recovery-1", "store.before-rejoin-1"}
    ours |= {"store.recovering", "store.rejoining"}
    found = Installed(data=frozenset({*ours, "store.before-upgrade"}))
    removed = paths_of(plan_removal(RECORD, found, purge=True), do.RemovePath)
    assert {path.name for path in removed if path.parent == paths.DATA} == ours


def test_uninstall_spares_a_k3s_that_now_owns_the_kubelet_directory() -> None:
    record = Record(data_dir="/srv", node=NODE, directories=(str(paths.KUBELET),))
    steps = plan_removal(record, Installed(other_kubelet="k3s-server"), purge=True)
    assert do.RemovePods(NODE, cgroups=False) in steps
    assert not [s for s in steps if isinstance(s, do.RemoveNetwork)]
    assert not [
        s for s in steps if isinstance(s, do.RemovePath | do.Unmount) and "kubelet" in str(s)
    ]


@pytest.mark.parametrize("podman", [False, True])
def test_only_our_chains_are_removed(podman) -> None:
    def table(*networks: str, overlay: bool = False) -> str:
        lines = ["*nat", ":DOCKER -", "-A PREROUTING -j DOCKER"]
        lines += [":FLANNEL-POSTRTG -", "-A POSTROUTING -j FLANNEL-POSTRTG"] * overlay
        lines += [":CNI-HOSTPORT-DNAT -", "-A OUTPUT -j CNI-HOSTPORT-DNAT"] * bool(networks)
        for name in networks:
            comment = f'--comment "dnat name: \\"{name}\\" id: \\"1\\""'
            lines += [f":CNI-DN-{name} -", f"-A CNI-HOSTPORT-DNAT {comment} -j CNI-DN-{name}"]
        return "\n".join([*lines, "COMMIT", ""])

    actual = FakeIptables()
    expected = FakeIptables()
    others = ["podman"] * podman
    actual.take(saved := table("wherry", *others, overlay=True))
    expected.take(table(*others))
    for text in leftover_netfilter_rules.iptables_removal_input(parse_save(saved)):
        actual.take(text)
    assert actual.chains == expected.chains


def test_empty_nft_tables_are_removed_unless_preexisting_or_filtering() -> None:
    def chain(name: str, policy: str = "accept", rule: str = "") -> str:
        return f"\tchain {name} {{\n\t\ttype filter hook x; policy {policy};\n{rule}\t}}\n"

    ruleset = (
        f"table ip filter {{\n{chain('FORWARD', 'drop')}{chain('INPUT')}}}\n"
        f"table ip nat {{\n{chain('OUTPUT')}}}\n"
        f"table ip6 nat {{\n{chain('OUTPUT')}}}\n"
        f"table ip raw {{\n{chain('OUTPUT', rule=chr(9) * 2 + 'notrack' + chr(10))}}}\n"
        "table inet mine {\n}\n"
        f"table ip wherry-dns {{\n{chain('in', 'drop')}}}\n"
    )
    assert leftover_netfilter_rules.leftover_nft_objects(
        ruleset, ["table ip6 nat", "chain ip6 nat OUTPUT"]
    ) == [
        "table ip wherry-dns",
        "chain ip filter INPUT",
        "chain ip nat OUTPUT",
        "table ip nat",
    ]


def test_settings_are_rolled_back_if_the_service_fails_to_start() -> None:
    assert do.WaitReady() in plan_install(WANTED, FACTS)
    plan = plan_install(replace(WANTED, old_settings="name: a"), FACTS)
    (wait,) = (step for step in plan if isinstance(step, do.WaitReady))
    write, start, _ = wait.otherwise
    assert (write.path, write.text, start.service) == (paths.SETTINGS, "name: a", "wherry")


@pytest.mark.release
def test_installed_copy_is_self_contained_and_includes_extras(tmp_path) -> None:
    found = virtualenv.plan_software_copy()
    if found.required or found.extras:
        pytest.skip("root's Python is another version: pip would need the network")
    virtualenv.create_environment(replace(found, directory=tmp_path / "copy"), print)
    read = descriptions._read_upstream_definitions.__name__
    script = f"import {descriptions.__name__} as m; print(m.__file__, len(m.{read}('v1.36.0')))"
    file, definitions = run(f"{tmp_path}/copy/bin/python", "-I", "-c", script).split()
    assert Path(file).is_relative_to(tmp_path)
    assert int(definitions) > 0


@pytest.mark.parametrize(
    ("names", "record", "refused"),
    [
        ({"logs", "snapshots", "photos"}, None, True),
        ({"photos", "lost+found"}, None, False),
        ({"logs", "pki", "lock"}, None, False),
        ({"pki"}, None, False),
        ({"logs", "pki"}, None, True),
        ({"proxy"}, None, True),
        ({"logs"}, RECORD, False),
    ],
)
def test_data_dir_with_files_that_purge_would_delete_is_rejected(names, record, refused):
    found = run_preflight_checks(WANTED, having(record=record, data=frozenset(names)))
    assert [each.fatal for each in found if each.check == "data-dir"] == ([True] if refused else [])


@pytest.mark.parametrize(
    ("device", "is_guessed", "is_shown"),
    [("eth1", True, True), ("eth1", False, False), ("docker0", True, False)],
)
def test_a_guess_among_several_addresses_is_shown_as_one(device, is_guessed, is_shown):
    facts = replace(
        FACTS, addresses=(*FACTS.addresses, (device, IPv4Interface("192.168.56.11/24")))
    )
    found = run_preflight_checks(replace(WANTED, is_address_guessed=is_guessed), facts)
    warnings = [each.message for each in found if each.check == "address" and not each.fatal]
    assert len(warnings) == is_shown
    assert all("192.168.56.11 (eth1)" in each and "--address" in each for each in warnings)


def test_an_add_ons_port_gets_a_firewall_rule(tmp_path):
    wanted = wanted_from({"data-dir": str(tmp_path), "address": "192.168.1.10", "enable": ["mesh"]})
    steps = plan_install(wanted, replace(FACTS, firewall=firewall.Firewall("ufw")))
    (access,) = (step.access for step in steps if isinstance(step, do.SetMemberAccess))
    assert firewall.OpenPort(PILOT_PORT) in access.ports


def test_a_directory_that_ran_real_pods_does_not_become_hollow_by_default(tmp_path):
    start = LastStart({"runtime": "cri"}, str(tmp_path), "/")
    (tmp_path / "last-start.json").write_bytes(msgspec.json.encode(start))
    done = CliRunner().invoke(up.command, ["--data-dir", str(tmp_path)])
    assert "has run real containers" in str(done.exception)
    assert [path.name for path in tmp_path.iterdir()] == ["last-start.json"]


def test_commands_take_the_data_directory_from_the_record(tmp_path):
    file = tmp_path / "installed.json"
    assert installed_directory(file) is None
    file.write_bytes(format_record(Record(data_dir="/srv/disk")))
    assert installed_directory(file) == Path("/srv/disk")


def test_inspection_passes_over_a_directory_that_only_root_may_enter(monkeypatch, tmp_path):
    stat = os.stat

    def stat_as_user(path, **options):
        if str(path).startswith("/var/lib/cni/"):
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", stat_as_user)
    assert tmp_path in observe_installed(tmp_path).present


@pytest.mark.parametrize(
    ("swaps", "kernel", "expected"),
    [
        ("/var/swap file 1 0 -2", "6.1.0-rpi7", True),
        ("/var/swap file 1 0 -2", "6.12.4+deb13", False),
        ("/dev/zram0 partition 1 0 100", "6.1.0", False),
        ("", "5.15.0", False),
    ],
)
def test_secrets_reach_only_swap_on_disk_under_an_old_kernel(swaps, kernel, expected) -> None:
    assert can_swap_secrets(f"Filename Type Size Used Priority\n{swaps}", kernel) is expected
