"""docs/vagrant.md in a fresh clone, with Vagrant's Docker provider and Debian's dockerd."""

import shutil
from pathlib import Path

import pytest

from support import ROOT
from support.clients.first_commands import check_first_commands
from support.programs import missing
from support.systems.installed import MARKS
from support.vagrant.host import clone
from support.vagrant.page import first_steps, start_as_advised, switch_the_master_off
from support.vagrant.real_providers import real_host

pytestmark = [*MARKS, pytest.mark.needs("vagrant", "mmdebstrap")]


def test_a_fresh_clone_gives_a_cluster_whose_service_outlives_the_master(tmp_path):
    if not shutil.which("dockerd"):
        missing("dockerd", "install docker.io")
    project = tmp_path / "my clone"
    clone(project)
    up = first_steps(project)[0]
    with real_host("docker") as host:
        # The tests' own provider stands for a hypervisor without a box.
        with Path(host.env["VAGRANT_HOME"], "Vagrantfile").open("a") as file:
            file.write((ROOT / "tests/support/vagrant/providers.rb").read_text())
        advice = host.type("vagrant up --provider=systems", project, code=1)
        assert "Use containers" in advice
        start_as_advised(host, project, "docker", advice)
        check_first_commands(
            lambda line: host.type(f'vagrant ssh master -c "sudo kubectl {line}"', project)
        )

        answers = switch_the_master_off(host, project, timeout_s=180)
        assert answers.count("FAILED") <= 2, "each takes 3 s, and none may begin after 5 s"

        (project / "new-file").touch()
        assert up.fits(host.type("vagrant reload --provision", project))
        kept = "ls /opt/wherry/new-file && sudo kubectl get service/web"
        host.type(f"vagrant ssh master -c '{kept}'", project)
        assert up.fits(host.type("vagrant halt && vagrant up", project))
        host.type("vagrant destroy -f", project)
        assert host.type("docker ps --all --quiet; docker volume ls --quiet", project) == ""
