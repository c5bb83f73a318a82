"""Real Vagrant and the real provisioning on empty systems, as docs/vagrant.md shows them."""

import pytest

from lablib.shell import run
from support.clients.first_commands import check_first_commands
from support.clients.manual import Step
from support.systems.installed import MARKS
from support.vagrant.host import clone, systems_host
from support.vagrant.page import first_steps

pytestmark = [*MARKS, pytest.mark.needs("vagrant", "kubectl")]

FAULTS = {
    "there is NAT between the pods": (
        "type nat hook postrouting priority 0; tcp dport 8080 masquerade"
    ),
    "does not reach the pod on": "type filter hook input priority 0; udp dport 8472 drop",
}


def test_a_clone_from_windows_gives_a_cluster_that_survives_a_reload(tmp_path):
    project = tmp_path / "my clone"
    clone(project, "--config=core.autocrlf=true")
    run(["chmod", "-R", "a-x,a+X", str(project)])
    up, *rest = first_steps(project)
    with systems_host() as host:
        printed = host.type(up.command, project / "docs")
        assert up.fits(printed)
        line = "vagrant ssh master --no-tty -c 'sudo cat /var/lib/wherry/join.token'"
        assert host.type(line, project).split(".")[1] not in printed
        check_first_commands(
            lambda line: host.type(f'vagrant ssh master -c "sudo kubectl {line}"', project)
        )
        inside = "sudo kubectl --kubeconfig /var/lib/wherry/admin.kubeconfig get nodes -o name"
        assert "node/node" in host.type(f"vagrant ssh master -c '{inside}'", project)

        for step in (*rest, Step("vagrant reload", up.lines)):
            assert step.fits(host.type(step.command, project))

        for message, chain in FAULTS.items():
            table = (
                f"table ip fault; delete table ip fault; table ip fault {{ chain c {{ {chain}; }}; "
                "}"
            )
            host.type(f"vagrant ssh node -c 'sudo nft \"{table}\"'", project)
            printed = host.type("WHERRY_TIMEOUT=60 vagrant up", project, code=1)
            assert message in printed
            assert "The cluster is ready" not in printed

        # The master is provisioned first, and its installer fails while the node blocks the tunnel.
        host.type("vagrant ssh node -c 'sudo nft delete table ip fault'", project)
        assert up.fits(host.type("vagrant reload --provision", project))
        host.type("vagrant halt && vagrant destroy -f", project)
        assert not (project / ".vagrant/admin.kubeconfig").exists()
