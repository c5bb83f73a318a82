"""Deleting the Nodes of installed machines, and joining with the token on a terminal."""

from support.systems.installed import MARKS, NODE, Machines
from support.systems.installed import machines as machines
from support.waiting import until

pytestmark = MARKS


def test_a_master_registers_again_and_a_node_stays_out_until_it_joins(machines: Machines):
    master = machines.found()
    node = machines.join(master, NODE)

    def ready():
        rows = master.kubectl("get", "nodes", "--no-headers").splitlines()
        return {row.split()[0] for row in rows if row.split()[1] == "Ready"}

    master.kubectl("delete", "nodes", "--all")
    until(lambda: ready() == {master.guest.name}, "the master's Node")
    node.run("systemctl", "restart", "wherry")
    until(lambda: "was deleted" in node.attempt("wherry", "status").stdout, "the node says why")
    assert ready() == {master.guest.name}

    token = master.run("cat", "/var/lib/wherry/join.token").strip()
    install = f"wherry install --join {master.guest.address}"
    # The prompt discards what was typed before it appeared.
    asked = "until grep -qs Token /root/screen; do sleep 0.2; done"
    typed = f"({asked}; echo {token}) | script -qfec '{install}' /root/screen"
    assert "Token (a master's join.token)" in node.run("sh", "-c", typed, timeout_s=900)
    until(lambda: ready() == {master.guest.name, node.guest.name}, "both Nodes")
