"""Which kubectl `wherry install` provides, when it restarts containerd, and what it tells the
owner.
"""

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from wherry.machine.install import file_templates, paths, steps
from wherry.machine.install.facts import (
    DesiredInstallation,
    Installed,
    MachineFacts,
    SoftwareEnvironment,
)
from wherry.machine.install.install_plan import plan_install
from wherry.machine.install.record import InstalledNode, Record, digest
from wherry.machine.install.removal import plan_removal
from wherry.machine.kubectl.fit import IMAGE, KubectlProgram
from wherry.machine.status.kubectl import kubectl_row
from wherry.machine.status.rows import Severity

WANTED = DesiredInstallation(
    settings=None,
    data_dir=paths.DATA,
    address="192.168.1.10",
    master=True,
    node=InstalledNode(endpoint=paths.OWN_ENDPOINT),
)
EMPTY = MachineFacts(software=SoftwareEnvironment(directory=paths.LIB / "new", python="py"), now=0)


def program(path: Path, minor: int, *, is_managed: bool = True) -> KubectlProgram:
    return KubectlProgram(path=str(path), version=(1, minor), is_managed=is_managed)


def kubectl_actions(facts: MachineFacts, wanted: DesiredInstallation = WANTED) -> str:
    for step in plan_install(wanted, facts):
        if isinstance(step, steps.InstallKubectl):
            return "pull or package" if step.package else "pull"
        if isinstance(step, steps.WriteFile) and step.path == paths.KUBECTL:
            return "launcher"
    return ""


def installed_by(plan: list[steps.Step]) -> Installed:
    record = plan[0].record
    files = {}
    for step in plan:
        write = step.launcher if isinstance(step, steps.InstallKubectl) else step
        if isinstance(write, steps.WriteFile):
            files[write.path] = digest(write.text.encode())
            record = record.with_file(write.path, files[write.path])
    return Installed(record=record, files=files)


@pytest.mark.parametrize(
    ("found", "image", "actions"),
    [
        (None, "", "pull or package"),
        (program(paths.PACKAGED_KUBECTL, 20), "", "pull"),
        (program(paths.PACKAGED_KUBECTL, 32), "", "launcher"),
        (program(paths.KUBECTL_COPY, 36), IMAGE, "launcher"),
        (program(paths.KUBECTL_COPY, 35), "registry.k8s.io/kubectl:v1.35.0", "pull"),
        (program(paths.PACKAGED_KUBECTL, 20, is_managed=False), "", ""),
    ],
)
def test_kubectl_is_pulled_unless_the_owner_has_one_or_a_fitting_one_is_there(
    found, image, actions
):
    installed = Installed(record=Record(data_dir=str(paths.DATA), kubectl_image=image))
    assert kubectl_actions(replace(EMPTY, kubectl=found, installed=installed)) == actions


def test_kubectl_is_not_installed_on_a_node_nor_over_an_owners_file():
    assert kubectl_actions(EMPTY, replace(WANTED, master=False)) == ""
    dangling_link = Installed(files={paths.KUBECTL: "no regular file"})
    assert kubectl_actions(replace(EMPTY, installed=dangling_link)) == ""
    assert kubectl_actions(replace(EMPTY, system="ubuntu")) == "pull"


def test_uninstall_removes_both_launchers():
    installed = installed_by(plan_install(WANTED, EMPTY))
    removal = plan_removal(installed.record, installed, purge=False)
    assert {steps.RemovePath(paths.KUBECTL), steps.RemovePath(paths.KUBECTL_WHY)} <= {
        step for step in removal if isinstance(step, steps.RemovePath)
    }


@pytest.mark.parametrize(
    ("is_current", "pause_image", "restarts"),
    [(True, WANTED.pause_image, False), (False, WANTED.pause_image, True), (True, "pause:4", True)],
)
def test_containerd_is_restarted_only_if_it_has_changed(is_current, pause_image, restarts):
    installed = installed_by(plan_install(WANTED, EMPTY))
    facts = replace(EMPTY, installed=installed, is_containerd_current=is_current)
    plan = plan_install(replace(WANTED, pause_image=pause_image), facts)
    restarted = [step.service for step in plan if isinstance(step, steps.RestartService)]
    assert restarted == ([paths.RUNTIME_SERVICE] if restarts else []) + [paths.SERVICE]


def test_status_warns_only_of_a_kubectl_that_is_too_old():
    assert kubectl_row(program(paths.KUBECTL_COPY, 28)) is None
    missing = kubectl_row(None)
    assert missing.level is Severity.OK
    assert "not installed" in missing.text
    for is_managed in (True, False):
        row = kubectl_row(program(paths.PACKAGED_KUBECTL, 27, is_managed=is_managed))
        assert row.level is Severity.WARNING
        assert "kubectl 1.27 is too old" in row.text
        assert ("remove /usr/bin/kubectl" in row.text) != is_managed


@pytest.mark.parametrize(
    ("variable", "has_own_file", "used"),
    [("", False, "admin"), ("/mine", False, "/mine"), ("", True, "")],
)
def test_launcher_names_the_admin_kubeconfig_only_if_there_is_no_other(
    tmp_path, variable, has_own_file, used
):
    (data := tmp_path / "it's $data").mkdir()
    (admin := data / "admin.kubeconfig").touch()
    if has_own_file:
        (tmp_path / ".kube").mkdir()
        (tmp_path / ".kube/config").touch()
    script = file_templates.render_kubectl_launcher(data).replace(
        str(paths.KUBECTL_COPY), "/bin/sh"
    )
    environment = {"HOME": str(tmp_path), "KUBECONFIG": variable, "PATH": os.defpath}
    command = ["sh", "-c", script, "kubectl", "-c", 'printf %s "$KUBECONFIG"']
    printed = subprocess.check_output(command, env=environment, text=True)
    assert printed == (str(admin) if used == "admin" else used)
