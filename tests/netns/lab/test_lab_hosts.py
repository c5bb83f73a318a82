"""The lab's machinery without a cluster: hosts, cables, processes, and that nothing stays."""

import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lablib import kernel, mounts, network, ranges, state, teardown
from lablib.cgroups import REMOVE_S
from lablib.errors import LabError
from lablib.images.recipes import pause_program
from lablib.layout import DATA, RUN, Layout
from lablib.names import Host, Role, Runtime
from lablib.processes import Identity, Processes, State, identify, is_alive, send
from lablib.shell import attempt, in_netns, run
from lablib.waiting import until


@pytest.fixture
def layout() -> Iterator[Layout]:
    """Two hosts on a bridge, nothing running in them."""
    name = f"u{secrets.token_hex(3)}"
    with state.exclusive("ranges"):
        made = Layout(name, ranges.choose(name, network.routed_networks()), 1, 1, Runtime.HOLLOW)
        state.write(made, state.Phase.STARTING)
        try:
            network.create(made)
        except BaseException:
            teardown.destroy(name)
            raise
    try:
        yield made
    finally:
        teardown.destroy(name)


def reaches(layout: Layout, source: Host, target: Host) -> bool:
    return attempt(in_netns(layout.netns(source), ping(layout, target))).returncode == 0


def ping(layout: Layout, target: Host) -> list[str]:
    return ["ping", "-c1", "-W1", str(layout.address(target))]


def pair(layout: Layout) -> tuple[Host, Host]:
    return layout.of(Role.MASTER)[0], layout.of(Role.NODE)[0]


def test_kernel_has_the_features_the_lab_needs() -> None:
    kernel.check()


def test_hosts_reach_each_other_and_are_reached_from_the_root_namespace(layout: Layout) -> None:
    master, node = pair(layout)
    until(lambda: reaches(layout, master, node), "an answer", timeout_s=60)
    from_root = ping(layout, node)
    until(lambda: attempt(from_root).returncode == 0, "an answer", timeout_s=60)


def test_disconnected_host_keeps_its_routes_and_can_be_reconnected(layout: Layout) -> None:
    master, node = pair(layout)
    before = attempt(["ip", "-n", layout.netns(node), "route"]).stdout.replace(" linkdown", "")
    network.cut(layout, node)
    assert network.is_cut(layout, node)
    assert not reaches(layout, master, node)
    after = attempt(["ip", "-n", layout.netns(node), "route"]).stdout.replace(" linkdown", "")
    assert after == before
    network.heal(layout, node)
    assert not network.is_cut(layout, node)
    until(lambda: reaches(layout, master, node), "an answer", timeout_s=60)


def test_second_lab_gets_a_non_overlapping_ip_range(layout: Layout) -> None:
    taken = network.routed_networks()
    assert layout.network in taken
    assert not ranges.choose(layout.lab, taken).overlaps(layout.network)


def test_a_killed_process_stays_dead_until_it_is_started(layout: Layout) -> None:
    _, node = pair(layout)
    processes = Processes(layout)
    assert processes.state(node, "agent") == (None, State.STOPPED)
    first = processes.start(node, "agent", ["sleep", "1000"])
    assert processes.state(node, "agent") == (first.pid, State.RUNNING)
    with pytest.raises(LabError, match="is running already"):
        processes.start(node, "agent", ["sleep", "1000"])
    assert processes.kill(node, "agent") == first.pid
    assert processes.state(node, "agent") == (None, State.KILLED)
    with pytest.raises(LabError, match="is not running"):
        processes.kill(node, "agent")
    second = processes.start(node, "agent", ["sleep", "1000"])
    assert second != first
    assert processes.state(node, "agent") == (second.pid, State.RUNNING)


def test_crashed_process_is_reported_dead_with_its_last_output(layout: Layout) -> None:
    _, node = pair(layout)
    processes = Processes(layout)
    told = layout.data / "told"  # to end: who ends at once may be gone before it is known
    dying = f"until [ -e {told} ]; do sleep 0.05; done; echo no such flag; exit 2"
    started = processes.start(node, "agent", ["sh", "-c", dying])
    told.touch()
    until(lambda: not is_alive(started), "its end", timeout_s=60)
    assert processes.state(node, "agent") == (None, State.DEAD)
    with pytest.raises(LabError, match="agent on node-1 is dead") as failed:
        processes.check(node, "agent")
    assert "no such flag" in failed.value.details


def test_reused_pid_is_not_mistaken_for_the_original_process() -> None:
    with subprocess.Popen(["sleep", "1000"]) as child:
        try:
            real = identify(child.pid)
            assert real is not None
            earlier = Identity(real.pid, real.started - 1)
            assert not is_alive(earlier)
            assert not send(earlier, signal.SIGKILL)
            assert child.poll() is None
            assert send(real, signal.SIGKILL)
            assert child.wait() == -signal.SIGKILL
        finally:
            child.kill()
    assert identify(child.pid) is None


def test_process_listening_on_a_port_is_identified(layout: Layout) -> None:
    master, _ = pair(layout)
    assert network.listener(layout, master, 6443) is None
    listen = "import socket,time; s=socket.create_server(('', 6443)); time.sleep(1000)"
    held = Processes(layout).start(master, "apiserver", ["python3", "-c", listen])
    # `ss` looks at processes before it looks at sockets: the holder of a new one is "somebody".
    holder = f"python3 (pid {held.pid})"
    until(lambda: network.listener(layout, master, 6443) == holder, holder, timeout_s=60)


def test_down_cleans_up_a_half_destroyed_lab(layout: Layout) -> None:
    """Processes nobody remembers, mounts, cgroups, a lost state file: all of it goes."""
    _, node = pair(layout)
    orphan = Processes(layout).start(node, "agent", ["sleep", "1000"])
    (layout.run_of(node) / "agent.pid").unlink()
    mount = layout.data / "pods" / "a b" / "volume"  # the space is a trap in mountinfo
    mount.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", mount], check=True)
    tops = [path for path in Path("/sys/fs/cgroup").glob("*") if (path / "cgroup.procs").exists()]
    group = tops[0] / f"wherry/{layout.lab}/node-1/kubepods"
    group.mkdir(parents=True)
    (group / "cgroup.procs").write_text(str(orphan.pid))
    state.path(layout.lab).unlink()
    assert teardown.leftovers(layout.lab)
    teardown.destroy(layout.lab)
    assert teardown.leftovers(layout.lab) == []
    assert not is_alive(orphan)
    assert not mount.exists()
    assert not group.exists()
    teardown.destroy(layout.lab)  # and once more is harmless


@pytest.mark.parametrize("disk_bytes", [0, 64 << 20])
def test_a_node_has_directories_of_its_own(layout: Layout, disk_bytes: int) -> None:
    _, node = pair(layout)
    mounts.create(layout, node, disk_bytes)
    data = layout.data_of(node)
    name = layout.lab

    def on_node(script: str) -> list[str]:
        return mounts.inside(layout, node, ["sh", "-ec", script])

    earlier = Processes(layout).start(node, "agent", on_node(f"touch /var/log/{name}; sleep 1000"))
    until((data / "var/log" / name).exists, "the node's file", timeout_s=60)
    assert not Path("/var/log", name).exists()
    # A mount is seen by the machine, and by the node's earlier and later processes.
    volume = f"var/lib/kubelet/{name}"
    run(on_node(f"mkdir /{volume}; mount -t tmpfs tmpfs /{volume}; echo x >/{volume}/file"))
    assert (data / volume / "file").exists()
    assert Path(f"/proc/{earlier.pid}/root/{volume}/file").exists()
    assert run(on_node(f"cat /{volume}/file")) == "x\n"
    assert run(on_node("uname -n")).strip() == node.name != os.uname().nodename
    assert (shutil.disk_usage(data).total <= 64 << 20) == bool(disk_bytes)
    teardown.destroy(name)
    until(lambda: name not in run(["losetup", "--list"]), "a free loop device", timeout_s=60)


def test_a_master_has_a_host_name_of_its_own(layout: Layout) -> None:
    master, _ = pair(layout)
    before = os.uname().nodename
    assert run(mounts.inside(layout, master, ["uname", "-n"])).strip() == master.name
    assert os.uname().nodename == before != master.name


def test_down_leaves_a_directory_that_no_lab_has_made() -> None:
    directory = DATA / f"u{secrets.token_hex(3)}"
    (directory / "volume").mkdir(parents=True)
    try:
        with pytest.raises(LabError, match="is not a lab's directory"):
            teardown.destroy(directory.name)
        assert (directory / "volume").exists()
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def test_down_kills_processes_that_left_the_network_namespaces(layout: Layout) -> None:
    """A helper of a container without the pod's network, frozen where cgroups are of version 1."""
    roots = [path.parent for path in Path("/sys/fs/cgroup").glob("*/cgroup.procs")]
    # A new cpuset of version 1 has no processors, and takes no process.
    trees = [root for root in roots if root.name != "cpuset"] or [Path("/sys/fs/cgroup")]
    groups = [tree / f"wherry/{layout.lab}/node-1/kubepods/pod" for tree in trees]
    with subprocess.Popen(["sleep", "1000"]) as stray:
        try:
            for group in groups:
                group.mkdir(parents=True)
                (group / "cgroup.procs").write_text(str(stray.pid))
            for group in groups:
                if (group / "freezer.state").exists():
                    (group / "freezer.state").write_text("FROZEN")
            left = teardown.leftovers(layout.lab)
            assert any(f"process {stray.pid} (sleep" in line for line in left)
        finally:
            began = time.perf_counter()
            teardown.destroy(layout.lab)
            took_s = time.perf_counter() - began
        assert stray.wait(timeout=60) == -signal.SIGKILL
    assert took_s < REMOVE_S
    assert not any(group.exists() for group in groups)


def test_pause_exits_on_a_signal_and_reaps_orphans(tmp_path: Path) -> None:
    """As process 1 of a PID namespace, where a signal without a handler does nothing."""
    program = tmp_path / "pause"
    program.write_bytes(pause_program())
    program.chmod(0o755)
    with subprocess.Popen(["unshare", "--pid", "--fork", "--kill-child", program]) as parent:
        try:
            children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children")
            pause = int(until(children.read_text, "its start", timeout_s=60))
            name = Path(f"/proc/{pause}/comm")
            until(lambda: name.read_text() == "pause\n", "its being itself", timeout_s=60)
            enter = ["nsenter", f"--target={pause}", "--pid"]
            subprocess.run([*enter, "sh", "-c", "(sleep 0.1 &)"], check=True)
            until(
                lambda: not Path(f"/proc/{pause}/task/{pause}/children").read_text(),
                "no orphan",
                timeout_s=60,
            )
            os.kill(pause, signal.SIGTERM)
            assert parent.wait(timeout=60) == 0
        finally:
            parent.kill()


def test_lab_from_before_a_reboot_is_not_considered_running(layout: Layout) -> None:
    assert state.running(layout.lab) == layout
    record = state.path(layout.lab)
    record.write_text(record.read_text().replace(state.boot_id(), "another-boot"))
    with pytest.raises(LabError, match="did not survive the reboot"):
        state.running(layout.lab)


def test_lock_is_exclusive_and_leaves_no_file() -> None:
    name = f"test-{secrets.token_hex(3)}"
    file = RUN / f".{name}.lock"
    inside: list[int] = []

    def work(number: int) -> None:
        with state.exclusive(name):
            inside.append(number)
            assert len(inside) == 1
            inside.remove(number)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(200)))
    assert not file.exists()
