"""`wherry rotate` on machines with hollow nodes; under load and with containers:
`tests/cluster`.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.clusters.master_hosts import Machines, machines
from support.clusters.rotation import (
    accepting,
    bearer,
    code,
    join_token,
    leak,
    listeners,
    rotate,
    rotate_and_kill,
    watching,
    words,
)
from support.waiting import until

pytestmark = pytest.mark.needs("kubectl", "etcdctl")
NOW = "--grace=0s"


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Machines]:
    """m1 runs as a master; the others have nothing yet."""
    with machines(tmp_path, 4) as four:
        start_first(four)
        yield four


def start_first(made: Machines) -> None:
    made.up("m1", "--role", "master", "--name", "m1", "--address", made.address("m1"))


def become_node(made: Machines, name: str, token: str = "") -> None:
    made.done(name, *made.join_words(name, token or join_token(made, "m1"), "m1"))
    made.up(name, "--runtime", "hollow")
    until(lambda: made.kubectl("m1", "get", "node", name) and not made.not_ready("m1"), name)


def gives_up(made: Machines, credential: str, *flags: str) -> str:
    done = made.run("m1", *words(made, "m1", credential, "--timeout=15s", *flags))
    assert done.returncode == 2, done.stdout
    return done.stderr


@pytest.mark.release
def test_a_leaked_kubeconfig_and_join_token_are_refused(made: Machines) -> None:
    become_node(made, "m2")
    leaked = leak(made, "m1")
    token = bearer(join_token(made, "m1"))
    ports = listeners(made, ["m1"], ["m2"])

    rotate_and_kill(made, "m1", ["[3/5] switch"], "ca", NOW)
    assert "Stopped after renew" in rotate(made, "m1", "ca", NOW, "--until=renew")
    assert accepting(made, "m1", leaked, ports) == ports
    status = made.run("m1", "status", "--data-dir", str(made.data("m1"))).stdout
    [remedy] = re.findall(r"'(wherry rotate ca [^']+)'", status)
    with watching(made, "m1", leaked) as watches:
        assert "refuses the certificates of the old CA" in made.shell("m1", remedy)
        assert made.kubectl("m1", "create", "configmap", "afterwards", "-n", "kube-public")
        assert accepting(made, "m1", leaked, ports) == []
        assert [file for file in watches if "afterwards" in file.read_text()] == []
    ca = (made.data("m1") / "pki/ca.crt").read_text()
    assert (made.data("m2") / "pki/ca.crt").read_text() == ca
    assert made.kubectl("m1", "get", "--raw", "/api/v1/nodes/m2/proxy/pods")
    aggregated = ("get", "configmap", "extension-apiserver-authentication", "-n", "kube-system")
    assert made.kubectl("m1", *aggregated, "-o=jsonpath={.data.client-ca-file}") == ca.strip()
    signed = made.shell("m1", f"grep signed {made.data('m1')}/logs/controller-manager.log")
    assert signed.count("system:node:m2") == 2
    assert "wherry.io/rotation" not in made.kubectl("m1", "get", "node", "m2", "-o=yaml")

    assert code(made, "m1", token) == "401"  # it had the hash of the old CA
    token = bearer(join_token(made, "m1"))
    assert code(made, "m1", token) == "200"
    rotate(made, "m1", "token")
    assert code(made, "m1", token) == "401"
    made.done("m3", *made.join_words("m3", join_token(made, "m1"), "m1"))


@pytest.mark.release
def test_rotation_waits_for_an_offline_node_or_the_node_must_rejoin(made: Machines) -> None:
    become_node(made, "m2")
    made.stop("m2")
    before = (made.data("m1") / "pki/ca.crt").read_bytes()
    assert "--skip-node m2" in gives_up(made, "ca")
    assert (made.data("m1") / "pki/ca.crt").read_bytes() == before
    assert "wherry rotate ca has not finished" in gives_up(made, "token")
    assert "no such Node" in gives_up(made, "ca", "--skip-node=m9")
    assert "aborted" in made.done("m1", *words(made, "m1", "abort"))

    rotate(made, "m1", "ca", NOW, "--skip-node=m2", "--until=trust")
    (made.data("m1") / "pki/rotation.json").unlink()
    [remedy] = re.findall(r"'(wherry rotate abort [^']+)'", gives_up(made, "ca", NOW))
    assert "rotate again" in made.shell("m1", remedy)

    assert "On m2, which may still trust" in rotate(made, "m1", "ca", NOW, "--skip-node=m2")
    assert (made.data("m1") / "pki/ca.crt").read_text().count("BEGIN") == 1
    (made.data("m2") / "pki/ca.crt").unlink()
    become_node(made, "m2", made.token("m1", "--node", "m2"))
    until(lambda: made.kubectl("m1", "get", "--raw", "/api/v1/nodes/m2/proxy/pods"), "m2 serves")

    config = made.data("m1").with_name("config")
    made.shell("m1", f"KUBECONFIG={config} wherry kubeconfig merge --data-dir {made.data('m1')}")
    made.shell("m1", f"kubectl --kubeconfig {config} --cache-dir {config}.cache get nodes")
    made.shell("m1", f"wherry backup --plain {config}.backup --data-dir {made.data('m1')}")


@pytest.mark.release
def test_rotation_waits_for_masters_that_are_down(made: Machines) -> None:
    made.become_master("m2", "m1")
    made.become_master("m3", "m1", "node")
    leaked = leak(made, "m1")
    unused = made.token("m1", "--role", "master")
    made.stop("m3")
    assert "master m3 is down" in gives_up(made, "ca")
    made.up("m3", "--runtime", "hollow")

    rotate_and_kill(made, "m1", ["[3/5] switch", "master m1: done"], "ca", NOW)
    assert "cannot be aborted" in made.run("m1", *words(made, "m1", "abort")).stderr
    token = made.run("m1", "token", "create", "--role=master", f"--data-dir={made.data('m1')}")
    assert "no master can join" in token.stderr
    for name in ("m1", "m2", "m3"):
        made.kill(name)
    for name in ("m2", "m3"):
        made.up(name, "--runtime", "hollow", ready=name == "m3")
    start_first(made)
    rotate(made, "m3", "ca", NOW)

    ports = listeners(made, ["m1", "m2", "m3"], ["m3"])
    assert accepting(made, "m1", leaked, ports) == []
    assert accepting(made, "m1", made.data("m2") / "pki", ports) == ports
    assert code(made, "m2", bearer(unused)) == "401"
    made.become_master("m4", "m2")
    for name in ("m1", "m2", "m3"):
        status = ("status", "--data-dir", str(made.data(name)))
        until(lambda n=name, s=status: made.run(n, *s).stdout.startswith("OK"), f"{name} is OK")


@pytest.mark.release
def test_node_joins_after_the_ca_certificate_was_reissued(made: Machines) -> None:
    made.stop("m1")
    shutil.move(made.data("m1") / "pki/ca.crt", made.data("m1").with_name("ca.crt"))
    start_first(made)
    become_node(made, "m2")
