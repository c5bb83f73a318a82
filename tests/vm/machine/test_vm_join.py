"""`wherry install --join` and `wherry uninstall` of a node on Debian 13."""

from support.clusters.vm_install import NODE, join, run_and_print, run_database
from vmlib import bare, checks, cluster, traces
from vmlib.layout import Layout


def test_debian_13_joins_runs_a_pod_and_reboots(layout: Layout) -> None:
    machine = bare.start(layout, NODE, "trixie", extras="")
    assert machine.run("cat", "/etc/debian_version").startswith("13.")
    on = join(layout, machine)
    checks.pods_run_on_every_node(on)
    checks.cgroup_driver(machine, systemd=True)
    checks.pods_survive_a_reboot(on, machine)
    checks.no_log_has_a_traceback(machine)

    # This kernel can keep a tmpfs out of swap.
    run_database(on)
    assert "noswap" in checks.inside(on, "db", "grep", " /secret ", "/proc/mounts")

    # Without --purge the volumes stay, and the command says where.
    output = run_and_print(machine, "wherry", "uninstall")
    storage = f"{cluster.STATE}/agent/storage"
    assert storage in output
    assert machine.run("sh", "-c", f"cat {storage}/*/file") == "rows\n"
    assert not traces.snapshot(machine)["processes"]
