"""Real Vagrant runs the Vagrantfile, with folders as machines and stubs as provisioning scripts."""

import io
import os
import re
import shutil
import tarfile
from pathlib import Path

import pytest

from lablib.shell import run
from support import ROOT
from support.vagrant.host import INSTALLED_BOX, folders_host

pytestmark = pytest.mark.needs("vagrant")

STUBS = {
    "master.sh": """
        mkdir -p /var/lib/wherry/pki; cd /var/lib/wherry; env > settings
        for file in admin.kubeconfig pki/ca.crt; do
          [ -e $file ] || cat /proc/sys/kernel/random/uuid > $file
        done
        cp pki/ca.crt join.token
    """,
    "node.sh": """
        mkdir -p /var/lib/wherry/pki; cd /var/lib/wherry; env > settings
        cp -p "$WHERRY_TOKEN_FILE" pki/ca.crt
    """,
    "token.sh": '[ "$WHERRY_NAME" = node ] && cat /var/lib/wherry/join.token || true',
    "proof.sh": 'echo "proof of $*"; [ ! -e /var/lib/wherry/broken ]',
}
"""The token stands for the CA too, so a node that gets another token is of another cluster."""
READY = "The cluster is ready"


@pytest.fixture
def project(tmp_path):
    project = tmp_path / "my clone"
    (project / "scripts/provision").mkdir(parents=True)
    shutil.copy(ROOT / "Vagrantfile", project)
    for name, text in STUBS.items():
        (project / "scripts/provision" / name).write_text(text)
    return project


@pytest.fixture
def host(tmp_path):
    return folders_host(tmp_path / "home")


@pytest.fixture
def master(tmp_path):
    return tmp_path / "home/guests/master/var/lib/wherry"


@pytest.fixture
def node(tmp_path):
    return tmp_path / "home/guests/node/var/lib/wherry"


def make_box(file, content="first"):
    with tarfile.open(file, "w") as archive:
        for name, text in {"metadata.json": '{"provider": "folders"}', "content": content}.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))


def box_of(guest):
    return Path((guest.parents[2] / "box").read_text())


def follow_advice(host, project, printed):
    commands = re.findall(r"`(vagrant .*?)`", printed.strip().splitlines()[-1])
    assert READY not in printed
    assert READY in host.type(" && ".join(commands), project)


def test_vagrant_up_from_a_subfolder_joins_the_node_and_runs_the_smoke_test(
    host, project, master, node
):
    make_box(project / "my.box")
    line = "WHERRY_BOX=my.box WHERRY_MIRROR='[fd00::1]:5000 $x' vagrant up"
    printed = host.type(line, project / "scripts")
    *_, proof, last = printed.strip().splitlines()
    assert "proof of master node" in proof
    assert READY in last

    token = (master / "join.token").read_text()
    assert (node / "pki/ca.crt").read_text() == token
    assert (node / "pki/ca.crt").stat().st_mode & 0o777 == 0o600
    assert token.strip() not in printed
    holders = run(["grep", "-rlF", token.strip(), str(project), str(node.parents[2])])
    assert holders.strip() == str(node / "pki/ca.crt")

    kubeconfig = project / ".vagrant/admin.kubeconfig"
    assert kubeconfig.read_text() == (master / "admin.kubeconfig").read_text()
    assert kubeconfig.stat().st_mode & 0o777 == 0o600
    assert not list(project.rglob("out"))

    scripts = "".join(file.read_text() for file in ROOT.glob("scripts/provision/*.sh"))
    for guest, address in ((master, "192.168.56.11"), (node, "192.168.56.12")):
        settings = dict(re.findall(r"(WHERRY_\w+)=(.*)", (guest / "settings").read_text()))
        assert settings["WHERRY_ADDRESS"] == address
        assert settings["WHERRY_MIRROR"] == "[fd00::1]:5000 $x"
        assert [name for name in settings if f"${{{name}" not in scripts] == []
        assert box_of(guest).joinpath("content").exists()

    (master / "broken").touch()
    printed = host.type("vagrant reload", project, code=1)
    assert "The proof has failed" in printed
    assert READY not in printed


def test_without_a_box_vagrant_up_stops_and_asks_no_registry(host, project, master):
    shutil.rmtree(Path(host.env["VAGRANT_HOME"], INSTALLED_BOX))
    printed = host.type("vagrant up", project, code=1)
    assert "There is no box for folders" in printed
    assert "Install and start Docker" in printed
    assert "scripts/vm" not in printed, "its box is for libvirt"
    assert not master.parent.exists()


@pytest.mark.release
def test_a_box_comes_from_the_users_boxes_a_file_or_a_url(host, project, master):
    def content_with(variables):
        host.type(f"vagrant destroy -f master && {variables} vagrant up master", project)
        return [file.read_text() for file in box_of(master).glob("content")]

    assert content_with("") == []
    assert "bookworm64" in str(box_of(master))
    make_box(file := project / "my.box")
    assert content_with("WHERRY_BOX=my.box") == ["first"]
    make_box(file, "second")
    os.utime(file, (0, 0))
    assert content_with("WHERRY_BOX=my.box") == ["second"]
    assert content_with(f"WHERRY_BOX={file.as_uri()}") == ["second"]
    file.unlink()
    host.type("WHERRY_BOX=my.box vagrant reload master && vagrant destroy -f", project)
    for missing in ("my.box", "debian/trixie64"):
        assert "is no file" in host.type(f"WHERRY_BOX={missing} vagrant up", project, code=1)


def test_a_node_is_not_created_without_a_master(host, project, node):
    assert "the master is not running" in host.type("vagrant up node", project, code=1)
    assert not node.parent.exists()


@pytest.mark.release
def test_the_node_of_a_destroyed_master_is_reported(host, project):
    host.type("vagrant up && vagrant destroy -f master", project)
    assert not (project / ".vagrant/admin.kubeconfig").exists()
    printed = host.type("vagrant up", project, code=1)
    assert "an earlier master" in printed
    follow_advice(host, project, printed)


@pytest.mark.release
def test_each_suggested_fix_leads_to_a_working_cluster(host, project, master, node):
    follow_advice(host, project, host.type("vagrant up node", project, code=1))
    follow_advice(host, project, host.type("vagrant halt && vagrant up node", project))
    shutil.rmtree(node)
    follow_advice(host, project, host.type("vagrant up", project, code=1))
    shutil.rmtree(master)
    follow_advice(host, project, host.type("vagrant up", project))
    shutil.rmtree(master)
    follow_advice(host, project, host.type("vagrant provision node", project, code=1))


@pytest.mark.release
def test_a_script_with_crlf_is_reported_before_any_boot(host, project, master):
    (project / "scripts/env").write_bytes(b"true\r\n")
    assert "scripts/env has Windows' line endings" in host.type("vagrant up", project, code=1)
    assert not master.parent.exists()
