"""docs/vagrant.md in a fresh clone, with vagrant-libvirt and the box of `scripts/vm box`."""

import shutil

import pytest

from support.programs import missing
from support.vagrant.host import clone
from support.vagrant.page import start_as_advised, switch_the_master_off
from support.vagrant.real_providers import add_box, real_host

pytestmark = pytest.mark.needs("vagrant")


def test_a_fresh_clone_gives_a_cluster_whose_service_outlives_the_master(tmp_path):
    if not shutil.which("libvirtd"):
        missing("libvirtd", "install the packages that tests/README.md names")
    project = tmp_path / "wherry"
    clone(project)
    with real_host("libvirt") as host:
        advice = host.type("vagrant up", project, code=1)
        assert f"`sudo {project}/scripts/vm box && " in advice
        add_box(project)
        start_as_advised(host, project, "libvirt", advice)
        switch_the_master_off(host, project, timeout_s=1800)
        host.type("vagrant destroy -f", project)
