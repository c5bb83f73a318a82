"""Settings, address, trial and purge of `wherry install`, on Debian systems with a real systemd."""

import json
import re

import yaml

from lablib.waiting import until
from support.systems.installed import MARKS, NODE, NODE_2, Machines
from support.systems.installed import machines as machines
from support.systems.system import System
from vmlib.layout import MASTER, OUTSIDE
from wherry.host.probe_report import PROBE_OWNER

pytestmark = MARKS

DISK = "/var/lib/disk"
CONFIG = "/etc/wherry/config.yaml"
CTR = "ctr -a /run/wherry-containerd/containerd.sock -n k8s.io"
ENCRYPTION = """\
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers: [{aesgcm: {keys: [{name: a, secret: c2VjcmV0IGlzIHNlY3VyZQ==}]}}, {identity: {}}]
"""


def sh(system: System, script: str) -> str:
    return system.run("bash", "-ec", script.replace("sudo ", ""))


def refused(system: System, script: str) -> str:
    done = system.attempt("bash", "-ec", script)
    print(f"$ {script}\n{done.stdout}{done.stderr}")
    assert done.returncode != 0
    assert "is ready" not in done.stdout
    return done.stdout + done.stderr


def wait_well(system: System) -> None:
    until(
        lambda: system.attempt("wherry", "status").returncode == 0,
        f"status OK on {system.guest.name}",
        timeout_s=240,
        interval_s=3,
        details=lambda: system.attempt("bash", "-c", "wherry status; journalctl -u wherry").stdout,
    )


def move(system: System, old: object, new: str) -> None:
    """Do what a DHCP client does with a new lease."""
    sh(system, f"ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0")
    sh(system, f"ip route replace default via {OUTSIDE}")


def test_commands_use_installed_settings_and_purge_keeps_user_files(
    machines: Machines,
) -> None:
    master = machines.site.boot(MASTER)
    sh(master, f"mkdir -p {DISK}/logs {DISK}/archive; touch {DISK}/archive/wherry.tar")
    assert "[data-dir]" in refused(master, f"{machines.installer()} install --data-dir {DISK}")
    sh(master, f"rmdir {DISK}/logs")
    master.run("tee", "/srv/encryption.yaml", stdin=ENCRYPTION)
    encrypt = "--kube-apiserver-arg=encryption-provider-config=/srv/encryption.yaml"
    machines.install(master, f"--data-dir={DISK}", encrypt)
    kubectl = f"kubectl --kubeconfig {DISK}/admin.kubeconfig"
    sh(master, f"{kubectl} create secret generic kept --from-literal=a=b")

    backup = "backup /srv/m.tar --plain"
    for command in ("status", "token create", backup, "why", "history", "stack ls"):
        sh(master, f"wherry {command}")
    for command in ("status", "why", "backup /tmp/m.tar"):
        assert "with sudo" in refused(master, f"runuser -u nobody -- wherry {command}")
    assert "no current context" in refused(master, "KUBECONFIG=/missing wherry why")

    sh(master, f"echo 'kubelet-arg: [max-pods=50]' > {DISK}/machine.yaml; systemctl stop wherry")
    for flags in ("", "--runtime hollow", f"--data-dir {DISK}/../disk --runtime cri"):
        assert "belongs to the installed service" in refused(master, f"wherry up {flags}")
    (advice,) = re.findall(r"run '(.*?)'", refused(master, "wherry status | grep processes; false"))
    sh(master, advice)
    wait_well(master)
    pods = f"{kubectl} get node master -o jsonpath={{.status.capacity.pods}}"
    until(lambda: sh(master, pods) == "50", "the flag of machine.yaml", timeout_s=120)
    assert "move kubelet-arg" in sh(master, "wherry install")
    assert "max-pods=50" in sh(master, f"cat {CONFIG}; test ! -e {DISK}/machine.yaml")

    # The key is lost with its file, so the flag of config.yaml must give way to the restored one.
    sh(master, "systemctl stop wherry; rm /srv/encryption.yaml")
    sh(master, "wherry restore /srv/m.tar --yes")
    assert sh(master, f"{kubectl} get secret kept -o jsonpath={{.data.a}}") == "Yg=="

    owners = [f"{DISK}/{name}" for name in ("files/cv.pdf", "logs/nginx.log", "snapshots/my.snap")]
    owners.append("/etc/wherry/certs.d/mine/ca.crt")
    sh(master, "".join(f"install -D /dev/null {path}\n" for path in owners))
    said = sh(master, "wherry uninstall --purge --yes")
    left = sh(master, f"find {DISK} /etc/wherry ! -type d -o -empty").split()
    assert sorted(left) == sorted([*owners, f"{DISK}/archive/wherry.tar"])
    named = said.partition("these stay: ")[2].partition("\n")[0].split()
    assert f"{DISK}/files/cv.pdf" in named
    sh(master, f"ls -d {' '.join(named)}")


def test_install_reports_ready_only_after_a_trial_pod_and_dns_lookup(machines: Machines) -> None:
    master = machines.site.boot(MASTER)
    said = master.install(installer=machines.installer(), mirror=False)
    assert "warning: no pod was tried" in said

    assert "no pod was tried" not in machines.install(master)
    of_a_pod = f"-name '10.*' ! -exec grep -qF {PROBE_OWNER} {{}} ';'"
    traces = (
        f"{CTR} containers ls -q; "
        f"find /var/lib/cni /var/log/pods '(' {of_a_pod} -o -name '*trial*' ')' -print"
    )
    assert sh(master, traces) == ""
    assert "trial" not in master.kubectl("get", "pods,events", "-A")

    before = sh(master, f"cat {CONFIG}")
    assert "not_an_address" in refused(master, "wherry install --dns-arg upstream=not_an_address")
    assert sh(master, f"cat {CONFIG}") == before

    rule = "add rule ip mine input iifname cni0 udp dport 53 drop"
    chain = "add chain ip mine input { type filter hook input priority -10; }"
    master.run("nft", "-f", "-", stdin=f"add table ip mine\n{chain}\n{rule}\n")
    assert "a pod cannot resolve kubernetes.default" in refused(master, "wherry install")
    assert sh(master, traces) == ""
    assert "is ready" in sh(master, "wherry install --no-trial")


ASKS_API = """#!/usr/bin/python3
import json, os, subprocess, sys
config = json.load(sys.stdin)
if os.environ["CNI_COMMAND"] == "ADD":
    name = dict(each.split("=") for each in os.environ["CNI_ARGS"].split(";"))["K8S_POD_NAME"]
    kubectl = ["/usr/local/bin/kubectl", "--kubeconfig=/var/lib/wherry/admin.kubeconfig", "--cache-dir=/tmp/k"]
    pods = subprocess.check_output([*kubectl, "get", "pods", "-A", "-oname"], text=True).split()
    if f"pod/{name}" not in pods or not os.environ["CNI_NETNS"].startswith("/var/run/netns/"):
        sys.exit(print(json.dumps({"code": 100, "msg": "unknown pod or namespace"})) or 1)
    print(json.dumps(config["prevResult"]))
"""  # noqa: E501
"""A chained CNI plug-in that needs what Multus' daemon needs: a Pod, and the usual path."""


def test_the_trial_passes_a_plug_in_that_looks_pods_up_in_the_api(machines: Machines) -> None:
    master = machines.found()
    conflist = "/etc/cni/net.d/10-wherry.conflist"
    plugin = "/opt/cni/bin/asks-api"
    config = json.loads(master.run("cat", conflist))
    config["plugins"].append({"type": "asks-api"})
    master.run("install", "-m755", "/dev/stdin", plugin, stdin=ASKS_API)
    master.run("tee", conflist, stdin=json.dumps(config))

    assert "warning" not in sh(master, "wherry install --kubelet-arg max-pods=50 2>&1 | tail -n 5")
    assert "max-pods=50" in sh(master, f"cat {CONFIG}")
    assert sh(master, "ls /var/lib/wherry/agent/pod-manifests") == ""
    until(
        lambda: "trial" not in master.kubectl("get", "pods", "-A"), "no mirror pod", timeout_s=120
    )

    master.run("sed", "-i", "s/not in pods/not in ()/", plugin)
    assert "no pod can start" in refused(master, "wherry install")


def test_a_file_system_that_overlayfs_refuses_is_named(machines: Machines) -> None:
    master = machines.site.boot(MASTER)  # its root is an overlay
    said = refused(master, f"{machines.installer()} install --timeout 600 --data-dir /srv/data")
    assert "overlayfs refuses the file system (overlayfs) of /srv/data/containerd" in said


def test_a_detected_address_is_detected_again_and_a_chosen_one_is_kept(machines: Machines) -> None:
    master = machines.found()
    node = machines.join(master, NODE)

    def address_of(name: str) -> str:
        found = json.loads(master.kubectl("get", "node", name, "-o=json"))
        return str(found["status"]["addresses"][0]["address"])

    move(node, NODE.address, "192.168.56.32")
    until(lambda: address_of("node") == "192.168.56.32", "the node's address", timeout_s=240)
    wait_well(node)
    master.kubectl("get", "--raw", "/api/v1/nodes/node/proxy/pods")  # checks its certificate

    move(master, MASTER.address, "192.168.56.31")
    until(lambda: address_of("master") == "192.168.56.31", "the master's address", timeout_s=240)
    # The node does not follow by itself, and drops tunnel packets from an address that it lacks.
    cut_off = "pods here are cut off from those on node"
    until(lambda: cut_off in master.attempt("wherry", "status").stdout, cut_off, timeout_s=120)
    sh(node, "wherry install --apiserver 192.168.56.31:6444")
    wait_well(node)
    wait_well(master)

    sh(master, "wherry install --address 192.168.56.31")
    assert yaml.safe_load(sh(master, f"cat {CONFIG}"))["address"] == "192.168.56.31"
    move(master, "192.168.56.31", "192.168.56.41")
    sh(master, "systemctl restart wherry")
    advice = "run 'sudo wherry install --address=NEW-IP'"
    until(lambda: advice in master.attempt("wherry", "status").stdout, "the advice", timeout_s=120)
    said = sh(master, "wherry install --address 192.168.56.41")
    assert "the cluster runs at https://192.168.56.41" in said
    assert "tell the nodes its new address" in said
    sh(node, "wherry install --apiserver 192.168.56.41:6444")
    wait_well(node)
    wait_well(master)


def follow(asked: System, fragment: str, systems: dict[str, System]) -> None:
    """Run the commands in the line of `wherry status` that has `fragment`, as they are printed."""
    pattern = rf"(?m)^[A-Z]+ .*{re.escape(fragment)}.*?run 'sudo .*"
    found = until(
        lambda: re.search(pattern, asked.attempt("wherry", "status").stdout),
        fragment,
        timeout_s=180,
        interval_s=2,
        details=lambda: asked.attempt("wherry", "status").stdout,
    )
    print(found[0])
    for command, name in re.findall(r"run '(sudo [^']*)'(?: on ([\w-]+))?", found[0]):
        sh(systems.get(name, asked), command)
    for system in systems.values():
        wait_well(system)


def test_suggested_commands_fix_setting_mismatches_on_installed_masters(machines: Machines) -> None:
    first = machines.found("--role=master", "--enable=logging", "--disable=servicelb")
    second = machines.join(first, NODE, "master")
    third = machines.join(first, NODE_2, "master")
    systems = {system.guest.name: system for system in (first, second, third)}

    for flags, fragment in (
        ("--enable ingress --disable logging", "enable differs"),
        ("--disable dns", "disable differs"),
        ("--api-address 192.168.56.99", "api-address differs"),
    ):
        sh(second, f"wherry install {flags}")
        changed = sh(second, f"cat {CONFIG}")
        follow(first, fragment, systems)
        assert sh(second, f"cat {CONFIG}") == changed, "the others follow the newest change"

    sh(second, ": > /var/lib/wherry/pki/scheduler.crt")
    follow(second, "cannot read scheduler.crt", systems)

    sh(second, """sed -i 's/"upgrading": false/"upgrading": true/' /etc/wherry/installed.json""")
    follow(second, "has not finished", systems)

    sh(second, "mkdir /srv/daily")
    sh(
        second,
        "wherry install --daily-backup /srv/daily --plain-backup; "
        "systemctl stop wherry-backup.timer",
    )
    follow(second, "wherry-backup.timer is stopped", systems)
