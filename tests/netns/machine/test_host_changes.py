"""An installed machine whose packages change, and one that has almost none."""

import json
import re
import shutil
import subprocess

from lablib.waiting import until
from support.agent import oci_image
from support.programs import later_program
from support.systems.installed import MARKS, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.pages import eventually
from support.systems.system import CONTAINERD_PROGRAMS, System
from vmlib.layout import MASTER

pytestmark = MARKS

CLIENT = "while :; do wget -q -O /dev/null web && echo ok || echo FAILED; sleep 0.2; done"
HOLD_DPKG_LOCK = """
import fcntl, sys
fcntl.lockf(lock := open("/var/lib/dpkg/lock-frontend", "w"), fcntl.LOCK_EX)
print("locked", flush=True)
sys.stdin.read()
"""
LEAVE_ONLY_SYSTEMD_AND_PYTHON = """
apt-mark auto $(apt-mark showmanual) > /dev/null
apt-mark manual systemd systemd-sysv python3 > /dev/null
systemctl stop systemd-logind dbus.socket dbus.service
: > /etc/apt/apt.conf.d/01autoremove
SUDO_FORCE_REMOVE=yes apt-get -qq -o APT::AutoRemove::RecommendsImportant=0 -o APT::AutoRemove::SuggestsImportant=0 \\
  -o APT::Protect-Kernels=0 autoremove --purge --yes
test -S /run/dbus/system_bus_socket   # stale, until a reboot
systemctl daemon-reload
mkdir -p /etc/wherry/containerd.toml.d
printf '%s\\n' '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]' \\
  'SystemdCgroup = true' > /etc/wherry/containerd.toml.d/driver.toml
"""  # noqa: E501


def run_pod(master: System, name: str, script: str, **spec) -> None:
    container = {"name": "main", "image": "busybox", "command": ["sh", "-c", script]}
    meta = {"name": name, "labels": {"app": name}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": meta}
    pod["spec"] = {"containers": [container], "terminationGracePeriodSeconds": 1, **spec}
    master.kubectl("create", "--validate=false", "-f-", stdin=json.dumps(pod))


def await_ready(master: System, name: str, timeout_s: int = 240) -> None:
    master.kubectl("wait", "--for=condition=Ready", f"pod/{name}", f"--timeout={timeout_s}s")


def await_status(master: System, text: str) -> None:
    until(
        lambda: text in master.attempt("wherry", "status").stdout,
        f"{text} in the status",
        timeout_s=240,
        interval_s=3,
        details=lambda: master.attempt("wherry", "status").stdout,
    )


def replace_file(master: System, path: str, source: str, append: str = "") -> None:
    """Put a new file in the place of `path`, as dpkg does."""
    script = 'cp "$1" "$0.dpkg-new"; printf %s "$2" >> "$0.dpkg-new"; mv "$0.dpkg-new" "$0"'
    master.run("sh", "-ec", script, path, source, append)


def upgrade_containerd(machines: Machines, master: System) -> None:
    for name in CONTAINERD_PROGRAMS:
        shutil.copy(later_program(name), machines.outside(SHARE))
        replace_file(master, f"/usr/bin/{name}", str(SHARE / name))
    master.run("systemctl", "try-restart", "containerd")


def runtime_pid(master: System) -> str:
    return master.run("systemctl", "show", "--value", "--property=MainPID", "wherry-containerd")


def test_host_package_upgrade_does_not_interrupt_requests(machines: Machines):
    master = machines.found()
    run_pod(
        master,
        "web",
        "cd /tmp; echo hi > index.html; httpd -f -p 80",
        securityContext={"runAsUser": 1000},
    )
    master.kubectl("expose", "pod", "web", "--port=80")
    await_ready(master, "web")
    run_pod(master, "client", f"until wget -q -O /dev/null web; do sleep 1; done; {CLIENT}")
    until(lambda: "ok" in eventually(master, "logs", "client"), "requests", timeout_s=240)

    first = runtime_pid(master)
    pipe = subprocess.PIPE
    command = master.command("python3", "-c", HOLD_DPKG_LOCK)
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as apt:
        assert apt.stdout.readline() == b"locked\n"
        upgrade_containerd(machines, master)
        replace_file(master, "/usr/lib/cni/bridge", "/usr/lib/cni/bridge", append="new")
        run_pod(master, "during", "sleep 1d")
        await_status(master, "when the package manager has finished")
        until(
            lambda: (
                "containerd was replaced" in master.attempt("wherry", "why", "pod/during").stdout
            ),
            "the cause in why",
            timeout_s=240,
            interval_s=3,
        )
        assert runtime_pid(master) == first
    run_pod(master, "after", "sleep 1d")
    await_ready(master, "after", timeout_s=60)
    await_ready(master, "during")
    await_status(master, "OK: ")
    master.run("cmp", "/usr/lib/cni/bridge", "/opt/cni/bin/bridge")
    nodes = ("get", "nodes", "-owide")
    until(lambda: "containerd://2." in master.kubectl(*nodes), "the Node's status", timeout_s=240)
    assert eventually(master, "exec", "web", "--", "wget", "-qO-", "localhost") == "hi\n"

    oci_image.write_image(
        machines.outside(SHARE / "arm.tar"), "registry.test/shop:1", [bytes(1024)], {}, "arm64"
    )
    loaded = master.attempt("wherry", "image", "load", f"{SHARE}/arm.tar")
    assert (loaded.returncode, "is for linux/arm64" in loaded.stderr) == (2, True), loaded

    for name in ("xtables-nft-multi", "nft", "runc"):
        replace_file(master, f"/usr/sbin/{name}", f"/usr/sbin/{name}", append="new")
    replace_file(master, "/usr/bin/python3.11", "/usr/bin/python3.11", append="new")
    await_status(master, "python3.11 was updated")
    master.kubectl("expose", "pod", "web", "--port=80", "--name=later")
    assert eventually(master, "exec", "after", "--", "wget", "-qO-", "later") == "hi\n"
    answers = master.kubectl("logs", "client").split()
    assert (set(answers), len(answers) > 50) == ({"ok"}, True)
    master.run("wherry", "install", "--timeout=600", timeout_s=900)
    await_status(master, "OK: ")
    restarts = eventually(master, "get", "pods", "-ojsonpath={..restartCount}")
    assert restarts.split() == ["0"] * 4

    master.run("rm", "/usr/bin/python3.11")
    problems = ("cat", "/var/lib/wherry/lock")
    until(lambda: "repeat the 'pipx run'" in master.run(*problems), "the warning", timeout_s=240)


def test_containerd_that_rejects_the_settings_is_not_started(machines: Machines):
    master = machines.site.boot(MASTER)
    drop_in = "/etc/wherry/containerd.toml.d/old.toml"
    master.run("mkdir", "-p", "/etc/wherry/containerd.toml.d")
    setting = '[plugins."io.containerd.grpc.v1.cri"]\ndrain_exec_sync_io_timeout = "soon"\n'
    master.run("tee", drop_in, stdin=setting)  # 1.6 does not know the key
    machines.install(master)
    first = runtime_pid(master)
    upgrade_containerd(machines, master)
    await_status(master, "wherry-containerd was not restarted")
    status = master.attempt("wherry", "status")
    assert (status.returncode, "drain_exec_sync_io_timeout" in status.stdout) == (1, True)
    assert runtime_pid(master) == first

    master.run("rm", drop_in)
    master.run(*re.findall(r"run 'sudo (.*?)'", status.stdout)[0].split(), timeout_s=900)
    await_status(master, "OK: ")


def test_removed_runc_and_switch_of_the_iptables_backend_are_reported(machines: Machines):
    master = machines.found()
    master.run("dpkg", "--remove", "--force-depends", "runc")
    await_status(master, "runc was removed, so no container can start: run 'sudo wherry install'")
    master.run("wherry", "install", "--timeout=600", timeout_s=900)
    await_status(master, "OK: ")

    master.run("update-alternatives", "--set", "iptables", "/usr/sbin/iptables-legacy")
    await_status(master, "both have Wherry's rules")
    master.switch_off()
    master.switch_on()
    chain = ("iptables-legacy", "-t", "nat", "-S", "KUBE-SERVICES")
    until(lambda: master.attempt(*chain).stdout, "the proxy's rules", timeout_s=240)
    await_status(master, "OK: ")
    assert "KUBE-SERVICES" not in master.run("iptables-nft-save")


def test_installs_on_a_system_with_only_systemd_and_python(machines: Machines):
    master = machines.site.boot(MASTER)
    removal = master.attempt("sh", "-ec", LEAVE_ONLY_SYSTEMD_AND_PYTHON)
    assert removal.returncode == 0, removal.stdout + removal.stderr
    for program in ("dbus-daemon", "ip", "ps", "modprobe", "curl", "sudo", "apparmor_parser"):
        assert master.attempt("sh", "-c", f"command -v {program}").returncode, program
    assert "dbus" in machines.install(master)
    await_status(master, "OK: ")

    def limits():
        files = "/sys/fs/cgroup/{memory/,}kubepods.slice/*/*-pod*.slice/memory.{limit_in_bytes,max}"
        return master.attempt("bash", "-c", f"cat {files}").stdout.split()

    run_pod(master, "limited", "sleep 1d", resources={"limits": {"memory": "64Mi"}})
    await_ready(master, "limited")
    assert str(64 << 20) in limits()

    master.run("systemctl", "mask", "--now", "dbus.socket", "dbus.service")
    run_pod(master, "without-dbus", "sleep 1d", resources={"limits": {"memory": "48Mi"}})
    events = ("get", "events", "--field-selector=reason=PodLimitsNotEnforced")
    until(lambda: "start dbus" in master.kubectl(*events), "the Event", timeout_s=240, interval_s=2)
    master.run("systemctl", "unmask", "dbus.socket", "dbus.service")
    master.run("systemctl", "start", "dbus")
    until(lambda: str(48 << 20) in limits(), "the limit", timeout_s=240, interval_s=2)
