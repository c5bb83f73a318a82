"""How virtual machines are planned: what decides an image, who can be accelerated, the command
line.
"""

import re
from pathlib import Path

import pytest

from lablib.errors import LabError
from support import ROOT
from vmlib import image, qemu, traces
from vmlib.layout import MASTER, Layout, guest, nodes


@pytest.mark.parametrize(
    ("flags", "kvm_opens", "wanted"),
    [
        ("fpu vmx sse2", True, qemu.KVM),
        ("fpu svm", True, qemu.KVM),
        ("fpu vmx", False, qemu.EMULATION),
        # A virtual machine may have /dev/kvm and a processor that cannot virtualise.
        ("fpu hypervisor vme", True, qemu.EMULATION),
    ],
)
def test_kvm_is_used_only_if_the_cpu_and_device_support_it(
    flags: str, kvm_opens: bool, wanted: qemu.Accelerator
) -> None:
    cpuinfo = f"processor\t: 0\nflags\t\t: {flags}\nvmx flags\t: vnmi\n\nprocessor\t: 1\n"
    assert qemu.accelerator(cpuinfo, kvm_opens=kvm_opens) is wanted


def test_vm_names_and_addresses_match_the_vagrantfile() -> None:
    text = (ROOT / "Vagrantfile").read_text()
    network = re.search(r'NETWORK = "([0-9.]+)"', text)
    assert network is not None
    described = re.findall(r'name: "(\w+)", address: "#{NETWORK}\.(\d+)"', text)
    assert [(g.name, str(g.address)) for g in (MASTER, *nodes(1))] == [
        (name, f"{network[1]}.{number}") for name, number in described
    ]


def test_vm_network_reaches_only_the_other_vms() -> None:
    command = qemu.command(Layout("vm"), nodes(1)[0], qemu.EMULATION, 2)
    networks = [command[i + 1] for i, word in enumerate(command) if word == "-netdev"]
    assert [n.split(",")[0] for n in networks] == ["user", "tap"]
    assert "restrict=on" in networks[0].split(",")
    assert "hostfwd=tcp:127.0.0.1:2212-:22" in networks[0].split(",")


def test_every_machine_has_its_own_devices_ports_and_files() -> None:
    layout = Layout("vm")
    everybody = (MASTER, *nodes(4))
    commands = [qemu.command(layout, one, qemu.EMULATION, 1) for one in everybody]
    own = ("hostfwd=", "ifname=", "file=", "unix:", "mac=52:54:00:56")
    for mark in own:
        found = {word for command in commands for word in command if mark in word}
        assert len(found) >= len(everybody), mark


@pytest.mark.parametrize(
    ("console", "reason"),
    [
        ("[ 0.0] Command line: panic=1\r\nmaster login: ", None),
        ("[33.1] Kernel panic - not syncing: Fatal exc", None),
        (
            (
                "[33.1] RIP: 0010:__run_timers\r\n"
                "[33.2] Kernel panic - not syncing: Fatal exception\r\n"
            ),
            "Fatal exception",
        ),
    ],
)
def test_a_panic_is_read_from_the_console(console: str, reason: str | None) -> None:
    assert qemu.panic(console) == reason


def test_unknown_vm_names_and_counts_are_rejected() -> None:
    assert guest("node-2") == nodes(2)[1]
    with pytest.raises(LabError, match="node-9"):
        guest("node-9")
    with pytest.raises(LabError, match="9 nodes"):
        nodes(9)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """The files that decide an image."""
    for name in (
        *("scripts/packages", "scripts/env", "scripts/vmlib/image.sh", "pyproject.toml"),
        *(f"requirements/{lock}.lock" for lock in ("runtime", "dev", "installer")),
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes((ROOT / name).read_bytes())
    return tmp_path


@pytest.mark.parametrize(
    ("file", "old", "new", "tree_changes", "disk_changes"),
    [
        ("scripts/packages", "containerd", "containerd tmux", True, True),
        ("scripts/packages", "tests=(", "tests=(tmux ", False, False),
        ("scripts/vmlib/image.sh", "bookworm", "trixie", True, True),
        ("requirements/runtime.lock", "click==", "click===", False, True),
        ("pyproject.toml", "[project]", "[project] ", False, True),
        ("pyproject.toml", "line-length = 100", "line-length = 99", False, False),
    ],
)
def test_image_cache_key_changes_with_its_input_files(
    project: Path, file: str, old: str, new: str, tree_changes: bool, disk_changes: bool
) -> None:
    before = image.tree_key(project), image.disk_key(project)
    text = (project / file).read_text()
    assert old in text
    (project / file).write_text(text.replace(old, new))
    assert (image.tree_key(project) != before[0]) is tree_changes
    assert (image.disk_key(project) != before[1]) is disk_changes


def test_leftover_check_ignores_new_packages_their_files_and_caches() -> None:
    before = {
        "files": frozenset({"/etc/kept\t1", "/etc/changed\t1"}),
        "packages": frozenset({"docker.io 1"}),
        "rules": frozenset[str](),
    }
    excused = {"/usr/bin/runc\t1", "/var/lib/dpkg/status\t2", "/root/.cache\t1"}
    after = {
        "files": frozenset({"/etc/kept\t1", "/etc/changed\t2", "/etc/wherry\t1", *excused}),
        "packages": frozenset({"runc 1"}),
        "rules": frozenset({"table ip nat {"}),
    }
    assert traces.new_packages(before, after) == {"runc"}
    assert traces.differences(before, after, {"/usr/bin/runc"}) == [
        "- files: /etc/changed\t1",
        "+ files: /etc/changed\t2",
        "+ files: /etc/wherry\t1",
        "- packages: docker.io 1",
        "+ rules: table ip nat {",
    ]


@pytest.mark.parametrize(("saved_cpus", "resuming"), [("1\n", [1]), ("2\n", [2]), (None, [2])])
def test_kept_memory_is_used_only_with_as_many_processors(tmp_path, saved_cpus, resuming):
    """A long suite has one core, and `scripts/vm` by hand has two."""
    if saved_cpus:
        (tmp_path / qemu.MEMORY_CPUS).write_text(saved_cpus)
    assert not any(qemu.can_resume(tmp_path, cpus) for cpus in (1, 2))
    (tmp_path / qemu.MEMORY).touch()
    assert [cpus for cpus in (1, 2) if qemu.can_resume(tmp_path, cpus)] == resuming
