"""Upgrades of an installed system, by the commands of docs/upgrades.md, and what goes wrong in
them.
"""

import os
import re
import signal
import subprocess

from lablib.waiting import until
from support.clients.manual import Step, steps, text_of
from support.systems.installed import MARKS, PREVIOUS, Machines
from support.systems.installed import machines as machines
from support.systems.system import System
from support.systems.upgrades import changed, in_database, refused, with_api_server
from vmlib.layout import MASTER
from wherry.system import release

pytestmark = MARKS

PAGE = tuple(steps(text_of("upgrades.md", "../CHANGELOG.md#from-an-early-build-of-010")))
UPGRADE, NEW_VERSION, ROLLBACK, OLD_VERSION, *RESTORE, UNINSTALL, REINSTALL = PAGE
PIPX = "pipx run --no-cache --spec git+REPOSITORY wherry"
CLIENT = """
import socket, sys, threading, time, urllib.request

def repeat(name, action):
    while True:
        try:
            action()
            sys.stdout.write(f"ok {name}\\n")
        except OSError as error:
            sys.stdout.write(f"FAILED {name}: {error!r} at {time.ctime()}\\n")
        time.sleep(0.1)

def lookup():
    return socket.getaddrinfo("web", 80, socket.AF_INET)[0][4][0]

while True:
    try:
        url = f"http://{lookup()}/"
        urllib.request.urlopen(url, timeout=5)
        break
    except OSError:
        time.sleep(1)
threading.Thread(target=repeat, args=("lookup", lookup)).start()
repeat("request", lambda: urllib.request.urlopen(url, timeout=30).read())
"""
"""glibc's resolver with its defaults, and requests that nothing repeats."""
WATCHES = """
import base64, re, resource, socket, ssl, subprocess, sys, tempfile

resource.setrlimit(resource.RLIMIT_NOFILE, (6000, 6000))
admin = "/var/lib/wherry/admin.kubeconfig"
tls = ssl.create_default_context(cafile="/var/lib/wherry/pki/ca.crt")
with tempfile.NamedTemporaryFile() as pair:
    pair.writelines(map(base64.b64decode, re.findall(r"client-\\w+-data: (\\S+)", open(admin).read())))
    pair.flush()
    tls.load_cert_chain(pair.name)

def receive(watch, wanted):
    received = b""
    while wanted not in received:
        piece = watch.recv(65536)
        assert piece, received
        received += piece

watches = []
for _ in range(5000):
    watch = tls.wrap_socket(socket.create_connection((sys.argv[1], 6443), 60), server_hostname=sys.argv[1])
    watch.sendall(b"GET /api/v1/namespaces/default/secrets?watch=1 HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n")
    receive(watch, b"HTTP/1.1 200")
    watches.append(watch)
subprocess.run(["kubectl", "--kubeconfig", admin, "create", "secret", "generic", "news"], check=True)
for watch in watches:
    receive(watch, b'"news"')
print(len(watches), "watches got the event")
"""  # noqa: E501


def typed(system: System, step: Step, installer: str = "", copy: str = "") -> str:
    """Run a command of the page, and compare what it prints."""
    command = step.command.removeprefix("sudo ").replace(PIPX, installer).replace("OLD", copy)
    command = command.replace(" install", " install --timeout=600")
    done = system.attempt("bash", "-c", f"exec 2>&1; export WHERRY_YES=1; {command}", timeout_s=900)
    print(f"$ {command}\n{done.stdout}")
    assert done.returncode == 0

    def plain(text: str) -> str:
        text = re.sub(r"warning: the clock .*\n", "", text)
        text = re.sub(r", and fetch \d+ with pip| \([0-9a-f]{8}(-dirty)?\)", "", text)
        return re.sub(r"\b[0-9a-f]{12}\b|\d+ Python|(?<=herry )0\.\d+\.\d+", "VARIES", text)

    assert Step(command, tuple(map(plain, step.lines))).fits(plain(done.stdout))
    return done.stdout


def copies(system: System) -> set[str]:
    return set(system.run("ls", "/usr/local/lib/wherry").split()) - {"bin"}


def serving_copy(system: System) -> str:
    """Return the copy that runs the service, after a request that its API server has answered."""
    assert system.kubectl("get", "--raw=/readyz") == "ok"
    pid = system.run("systemctl", "show", "--value", "--property=MainPID", "wherry").strip()
    return system.run("cat", f"/proc/{pid}/cmdline").split("/")[5]


def start_client(master: System) -> None:
    until(lambda: master.kubectl("get", "sa/default"), "the default account", timeout_s=300)
    master.kubectl("run", "web", "--image=nginx", "--port=80", "--expose")
    master.kubectl("run", "client", "--image=python:3", "--", "python3", "-uc", CLIENT)
    assert failures(master) == []


def failures(master: System) -> list[str]:
    """Read the client's log, when a lookup and a request that began after this call have ended."""

    def log() -> str:
        return master.attempt("sh", "-c", "cat /var/log/pods/default_client_*/*/*").stdout

    def counts() -> list[int]:
        return [log().count(f"ok {name}") for name in ("lookup", "request")]

    before = counts()
    until(
        lambda: all(now > was + 1 for now, was in zip(counts(), before, strict=True)),
        "further lookups and requests",
        timeout_s=300,
        interval_s=1,
        details=log,
    )
    print("lookups and requests so far:", counts())
    return [line for line in log().splitlines() if "FAILED" in line]


def containers(master: System) -> str:
    ctr = ("ctr", "-a", "/run/wherry-containerd/containerd.sock", "-n", "k8s.io", "tasks", "ls")
    return "\n".join(sorted(master.run(*ctr).splitlines()))


def test_pods_are_unaffected_by_an_upgrade_or_a_broken_version(machines: Machines) -> None:
    master = machines.found(revision=PREVIOUS)
    start_client(master)
    in_database(master, "echo rows | tee /db/file")
    old = serving_copy(master)
    old_version = master.run("wherry", "version")
    before = containers(master)

    typed(master, UPGRADE, machines.installer())
    assert f"({release.revision()[:8]}" in typed(master, NEW_VERSION)
    both = copies(master)
    assert both == {old, serving_copy(master)} != {old}
    master.kubectl("create", "configmap", "after-the-upgrade")
    assert failures(master) == []

    typed(master, ROLLBACK)
    assert typed(master, OLD_VERSION) == old_version
    assert serving_copy(master) == old
    master.kubectl("get", "configmap", "after-the-upgrade")
    assert failures(master) == []

    broken = changed(machines, "import", "scheduler/command.py", "import ", "import missing, ")
    assert "No module named 'missing'" in refused(master, broken)
    assert (serving_copy(master), copies(master)) == (old, both)

    said = refused(master, with_api_server(machines, "start", "import missing"))
    assert "apiserver keeps failing: ModuleNotFoundError: No module named 'missing'" in said
    assert f"{old_version.strip().capitalize()} is ready again" in said
    assert (serving_copy(master), copies(master)) == (old, both)
    master.kubectl("get", "configmap", "after-the-upgrade")
    assert failures(master) == []
    assert containers(master) == before

    typed(master, UNINSTALL)
    typed(master, REINSTALL, machines.installer())
    master.kubectl("get", "configmap", "after-the-upgrade")
    assert in_database(master, "cat /db/file") == "rows\n"


def test_a_first_installation_survives_ctrl_c_and_holds_5000_watches(machines: Machines) -> None:
    """Its installer has an untested version of a dependency, as one of pipx has."""
    master = machines.site.boot(MASTER)
    installer = machines.installer()
    name = "wsproto"
    tested = release.tested_versions()["wsproto"]
    about = machines.site_packages("checkout") / f"{name}-99.dist-info"
    about.mkdir()
    (about / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 99\n")
    (about / "RECORD").write_text(f"{about.name}/METADATA,,\n{about.name}/RECORD,,\n")

    # dpkg stops in the middle of its work until /run/go exists.
    unpacked = "dpkg --audit | grep -q 'not yet configured'"
    hook = (
        f"post-invoke=if {unpacked}; then touch /run/half; until [ -e /run/go ]; do sleep 0.1; "
        "done; fi"
    )
    master.run("sh", "-c", "cat > /etc/dpkg/dpkg.cfg.d/wait", stdin=f"{hook}\n")
    command = master.command(installer, "install")
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as run:
        try:
            until(lambda: master.run("ls", "/run/half"), "unpacked packages", timeout_s=300)
            os.killpg(run.pid, signal.SIGINT)  # as the terminal does
            assert any(line.startswith("waiting for apt-get to finish") for line in run.stdout)
        finally:
            master.run("touch", "/run/go")
        run.stdout.read()
    assert master.run("dpkg", "--audit") == ""
    # The suite containerd-2-upgrade brings a containerd, so the package is not installed.
    is_packaged = master.attempt("test", "-e", "/usr/local/bin/containerd").returncode != 0
    state = master.attempt("systemctl", "is-enabled", "containerd").stdout
    assert state == ("disabled\n" if is_packaged else "")
    assert master.attempt("ls", "/usr/local/bin/wherry").returncode != 0

    assert "and fetch 1 with pip" in master.install(installer=installer)
    python = f"/usr/local/lib/wherry/{serving_copy(master)}/bin/python"
    assert master.run(python, "-c", f"import {name}; print({name}.__version__)") == f"{tested}\n"

    said = master.run("python3", "-c", WATCHES, str(MASTER.address), timeout_s=900)
    assert "5000 watches got the event" in said


def test_a_node_works_while_its_api_server_does_not_start(machines: Machines) -> None:
    """And a time-out is no reason to go back."""
    master = machines.found()
    start_client(master)
    good = serving_copy(master)
    hanging = with_api_server(machines, "hanging", "__import__('signal').pause()")
    said = refused(master, hanging, "--timeout=90")
    assert re.search(r"not ready after 90 s .*\n.*wherry install --rollback", said)
    assert good not in master.run("cat", "/usr/local/lib/wherry/bin/wherry")
    assert failures(master) == []

    # Agent, proxy and overlay repair what is taken away, and DNS answers after its restart.
    master.run("systemctl", "stop", "wherry")
    master.run("iptables", "-t", "nat", "--flush")
    master.run("ip", "link", "delete", "flannel.1")
    master.run("sh", "-c", "kill -9 $(pidof nginx)")
    master.run("systemctl", "start", "wherry")
    request = "nsenter -n -m -t $(pidof -s python3) python3 -c \"import urllib.request as r; r.urlopen('http://web')\""
    until(
        lambda: master.run("sh", "-ec", f"ip link show flannel.1; {request}"),
        "the Service, by its name",
        timeout_s=300,
        interval_s=2,
    )
    assert master.attempt("curl", "-s", "127.0.0.1:6445/readyz").returncode != 0

    typed(master, ROLLBACK)
    assert serving_copy(master) == good


def test_rollback_from_a_newer_store_format_must_be_explicit(machines: Machines) -> None:
    master = machines.found()
    assert "no earlier copy" in refused(master, "wherry", "--rollback")
    old = serving_copy(master)
    master.kubectl("create", "configmap", "before")

    newer = changed(machines, "newer", "system/release.py", "Final = 1", "Final = 2")
    master.install(installer=newer)
    master.kubectl("create", "configmap", "after")
    said = refused(master, "wherry", "--rollback")
    assert serving_copy(master) != old
    printed = [line.strip() for line in said.splitlines()[1:]]
    assert printed == [step.command.removeprefix("sudo ").replace("OLD", old) for step in RESTORE]

    for step in RESTORE:
        typed(master, step, copy=old)
    assert serving_copy(master) == old
    assert {"before", "after"} & set(master.kubectl("get", "configmaps").split()) == {"before"}
