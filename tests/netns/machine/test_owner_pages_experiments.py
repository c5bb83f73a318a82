"""Every command of docs/experiments.md on two installed machines, with its output."""

from lablib.images import ingress
from lablib.shell import attempt, in_netns
from support import ROOT
from support.clients.experiments import STEPS, check_addresses, replay
from support.systems.installed import MARKS, NODE, Machines
from support.systems.installed import machines as machines
from vmlib import cluster

pytestmark = MARKS


def test_commands_of_the_experiments_page_print_what_it_shows(machines: Machines) -> None:
    layout = machines.site.layout
    master = machines.found()
    machines.join(master, NODE)
    cluster.add_image(layout, ingress.RECIPE)
    master.run("apt-get", "install", "--yes", "etcd-client")  # as Vagrant's provisioning does

    def inside(script):
        return master.attempt("env", f"--chdir={ROOT}", "bash", "-c", script, timeout_s=900)

    def outside(script):
        return attempt(in_netns(layout.netns, ["env", "no_proxy=*", "bash", "-c", script]))

    check_addresses(replay(STEPS, inside, outside))
    path = inside("kubectl why --from pod/client --to service/web:8080 -v").stdout
    assert "-j DNAT" in path
    assert "UDP port 8472" in path
