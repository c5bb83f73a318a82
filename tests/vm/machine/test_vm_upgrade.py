"""`wherry install` on a node that an early release has provisioned."""

from pathlib import Path

from lablib.waiting import until
from support import released
from support.clusters.vm_install import NODE, install, run_database
from vmlib import bare, checks, cluster
from vmlib.checks import ANSWERS_S, NAMESPACE, PODS_S, Cluster
from vmlib.layout import OUTSIDE, PROJECT, Layout


def test_upgrade_from_a_pre_installer_release_keeps_pods_and_volumes(
    layout: Layout, tmp_path: Path
) -> None:
    # The slow steps of that release's provisioning; on the machine it finds them done.
    provided = f"""
        mkdir {PROJECT}
        tar -xf {bare.WORK}/old.tar -C {PROJECT}
        {PROJECT}/scripts/packages node
        {PROJECT}/scripts/env runtime
        python3 -m compileall -qq {PROJECT}/{{.venv,proto,master,node,overlay}} || true
    """
    old = released.archive(released.SECOND, tmp_path / "old.tar")
    machine = bare.start(layout, NODE, "bookworm", provided, [old])
    cluster.start_master_outside(layout)
    cluster.provision_node(layout, machine, str(OUTSIDE))
    on = Cluster(layout, [machine])
    checks.pods_run_on_every_node(on)
    run_database(on)
    before = checks.instances(on)
    runtime = "systemctl show -p MainPID containerd; find /etc/containerd -type f | xargs sha256sum"
    runtime_before = machine.run("sh", "-c", runtime)

    install(machine)
    machine.run("rm", "-r", PROJECT)

    # The new agent runs, and has taken over the old one's volumes.
    on.kubectl("patch", "secret", "db", "-n", NAMESPACE, "-p", '{"stringData": {"key": "2"}}')
    until(
        lambda: checks.inside(on, "db", "cat", "/secret/key") == "2",
        "the new Secret in the old pod",
        timeout_s=ANSWERS_S,
        interval_s=5,
    )
    volumes = f"/var/lib/kubelet/pods/{before['db'].uid}/volumes"
    backup = machine.run("sh", "-c", f"cat {volumes}/*/pvc-*/file {volumes}/*/data/file")
    assert (
        backup == checks.inside(on, "db", "cat", "/claim/file", "/data/file") == "rows\nscratch\n"
    )
    checks.everybody_answers(on)
    checks.wait_for_pods(on, {})
    assert checks.instances(on) == before
    assert machine.run("sh", "-c", runtime) == runtime_before

    # The new agent tears the old one's volumes down, keeps the claim's data, and starts pods.
    on.kubectl("delete", "pod", "db", "-n", NAMESPACE, timeout_s=PODS_S)
    assert machine.run("sh", "-c", f"cat {cluster.STATE}/agent/storage/*/file") == "rows\n"
    run_database(on)
    checks.no_log_has_a_traceback(machine)
