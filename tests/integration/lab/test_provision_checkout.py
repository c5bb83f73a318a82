"""What the Vagrantfile needs from git."""

from lablib.shell import run
from support import ROOT

GIT = ["git", "-C", str(ROOT)]


def test_git_for_windows_checks_out_scripts_that_bash_can_run(tmp_path):
    patterns = "scripts/env", "scripts/packages", "scripts/provision/*.sh"
    scripts = run([*GIT, "ls-files", *patterns]).split()
    assert "scripts/provision/master.sh" in scripts
    run([*GIT, "-c", "core.autocrlf=true", "checkout-index", f"--prefix={tmp_path}/", *scripts])
    for script in scripts:
        assert b"\r" not in (tmp_path / script).read_bytes(), script
        run(["bash", "-n", str(tmp_path / script)])


def test_git_ignores_the_vagrant_admin_kubeconfig():
    assert run([*GIT, "check-ignore", ".vagrant/admin.kubeconfig"])
