"""The kubectl that `wherry install` provides on an empty Debian 12, and the one that it must
spare.
"""

import re

from support.clients.first_commands import check_first_commands
from support.clients.manual import text_of
from support.systems.installed import MARKS, NODE, Machines
from support.systems.installed import machines as machines
from vmlib.layout import MASTER, REGISTRY

pytestmark = MARKS


def test_master_gets_a_kubectl_that_fits_and_finds_its_cluster(machines: Machines) -> None:
    master = machines.site.boot(MASTER)
    said = master.install("--role=master", mirror=False, installer=machines.installer())
    assert "warning: kubectl 1.20 is too old" in said
    assert "kubectl 1.20 is too old" in master.attempt("wherry", "status").stdout
    assert "default" in master.run("sudo", "kubectl", "get", "namespaces")

    said = master.run("wherry", "install", f"--registry-mirror={REGISTRY}")
    assert "use it: sudo kubectl get nodes" in said
    assert "too old" not in said + master.run("wherry", "status")
    check_first_commands(lambda line: master.run("sh", "-c", f"sudo kubectl {line}"))

    master.run("useradd", "--create-home", "ann")
    as_ann = ("runuser", "--login", "ann", "--command")
    refused = master.attempt(*as_ann, "kubectl get nodes")
    assert (refused.returncode, "You have no kubeconfig" in refused.stderr) == (1, True)
    master.run("sh", "-c", "echo 'ann ALL=NOPASSWD: ALL' > /etc/sudoers.d/ann")
    recipe = re.search(r"`(mkdir -p ~/.kube.*?)`", text_of("machines.md"))[1]
    master.run(*as_ann, f"{recipe} && kubectl get nodes")

    master.run("sh", "-c", "mkdir -p ~/.kube; echo 'current-context: mine' > ~/.kube/config")
    assert master.run("kubectl", "config", "current-context") == "mine\n"
    assert "sudo wherry kubeconfig merge" in master.run("wherry", "install")
    master.run("sudo", "wherry", "kubeconfig", "merge")
    master.run("sudo", "kubectl", "get", "nodes")
    own = master.run("cat", "/root/.kube/config")
    master.run("wherry", "uninstall", "--purge", "--yes")
    assert master.run("ls", "/usr/local/bin") == ""
    assert master.run("cat", "/root/.kube/config") == own


def test_owners_kubectl_stays_and_a_forgotten_join_names_its_remedy(machines: Machines) -> None:
    master = machines.found("--role=master")
    second = machines.site.boot(NODE)
    second.run("sh", "-ec", "apt-get update; apt-get install --yes kubernetes-client")
    said = machines.install(second, "--role=master")
    assert "use it: sudo kubectl --kubeconfig /var/lib/wherry/admin.kubeconfig" in said
    assert "remove /usr/bin/kubectl" in said
    assert second.run("ls", "/usr/local/bin").split() == ["kubectl-why", "wherry"]

    token = master.run("cat", "/var/lib/wherry/join.token").strip()
    join = (f"--join={MASTER.address}", f"--token={token}")
    for before in ("true", "wherry uninstall"):
        second.run("sh", "-c", before)
        refused = second.attempt(machines.installer(), "install", *join)
        assert "a cluster of its own" in refused.stderr
        assert "sudo wherry uninstall --purge" in refused.stderr
    second.run(machines.installer(), "uninstall", "--purge", "--yes")
    said = machines.install(second, *join)
    assert "not checked whether pods reach other nodes: there is no other node" in said
    assert "this node is ready" not in said
    master.kubectl("wait", "--for=condition=Ready", f"node/{NODE.name}", "--timeout=0")
