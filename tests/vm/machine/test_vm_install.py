"""`wherry install` and `wherry uninstall --purge` of a master on Debian 12."""

from lablib.images import ingress
from support.clusters.vm_install import MIRROR, fetch, install, purge_leaves_no_trace
from vmlib import bare, checks, cluster, traces
from vmlib.checks import NAMESPACE, Cluster
from vmlib.layout import MASTER, Layout


def test_debian_12_serves_an_ingress_reboots_and_uninstalls_cleanly(layout: Layout) -> None:
    machine = bare.start(layout, MASTER, "bookworm")
    cluster.add_image(layout, ingress.RECIPE)
    before = traces.snapshot(machine)
    install(machine, *MIRROR, "--enable", "ingress", *cluster.SLOW_MASTER)
    layout.kubeconfig.write_text(machine.run("cat", f"{cluster.STATE}/admin.kubeconfig"))
    on = Cluster(layout, [machine])
    checks.pods_run_on_every_node(on)
    rule = "--rule=web.example/*=web:80"
    on.kubectl("create", "ingress", "web", "-n", NAMESPACE, rule)
    request = f"http://{MASTER.address}/", "--header", "Host: web.example"
    assert fetch(layout, *request) == "master\n"

    checks.pods_survive_a_reboot(on, machine)
    assert fetch(layout, *request) == "master\n"
    checks.no_log_has_a_traceback(machine)

    purge_leaves_no_trace(machine, before)
