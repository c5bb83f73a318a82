"""`wherry local` from the wheel, with Docker: a master and a node, and Tilt."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import ROOT
from support.clusters import local_team
from support.clusters.engines import Desk, desk_with, wherry_from_wheel
from support.clusters.local_shop import FETCH, WRITE, shop
from support.programs import CONDA_FORGE, missing

pytestmark = [pytest.mark.release, pytest.mark.needs("mmdebstrap", "busybox", "curl")]
TILT = CONDA_FORGE.parents[1] / "tilt/bin/tilt"


@pytest.fixture(scope="module")
def docker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    if not Path("/usr/sbin/dockerd").exists():  # scripts/packages would start it as a service
        missing("dockerd", "install Debian's docker.io")
    with desk_with("docker", wherry_from_wheel(tmp_path_factory.mktemp("wheel"))) as desk:
        yield desk


@pytest.fixture
def desk(docker: Desk) -> Iterator[Desk]:
    yield docker
    for name in ("local", "dev", "team"):
        docker.attempt("wherry", "local", "delete", name)
    assert docker.leftovers() == []


def test_documented_create_stop_start_and_delete_commands_work(desk: Desk) -> None:
    desk.replay("Create a cluster")
    desk.replay("Stop, start and delete it")


def test_a_cluster_from_a_file_is_changed_pruned_and_upgraded(desk: Desk) -> None:
    local_team.live_a_life(desk)


def test_create_picks_another_subnet_if_its_choice_is_taken_meanwhile(desk: Desk) -> None:
    local_team.create_while_the_range_is_taken(desk)


def test_delete_keeps_only_the_network_that_a_user_container_uses(desk: Desk) -> None:
    local_team.delete_beside_a_guest(desk)


def test_clusters_are_created_side_by_side(desk: Desk) -> None:
    local_team.create_side_by_side(desk)


def test_master_and_node_cluster_runs_a_loaded_image(desk: Desk) -> None:
    desk.run("wherry", "local", "create", "--nodes=1", "--publish=8081:30080")
    desk.run("wherry", "image", "load", "busybox:1")
    desk.run("kubectl", "apply", "-f-", stdin=shop("node-1", "master-1"))
    desk.wait("kept", *WRITE)
    desk.wait("kept", *FETCH)

    # Only Docker's own name server, at the node's 127.0.0.11, knows the names of containers.
    default = '--overrides={"spec": {"dnsPolicy": "Default"}}'
    desk.run("kubectl", "run", "plain", "--image=busybox:1", default, "--", "sleep", "1d")
    ask = ("kubectl", "exec", "plain", "--", "nslookup", "-type=a", "wherry-local-node-1.")
    desk.wait(".21", *ask)

    desk.run("wherry", "local", "stop", "node-1")
    assert desk.run("wherry", "local", "list").split()[-2:] == ["master-1", "node-1"]
    desk.run("wherry", "local", "stop")
    desk.run("wherry", "local", "start")
    desk.wait("kept", *FETCH)
    desk.wait("kept", "curl", "-s", "--max-time", "20", "http://127.0.0.1:8081")


def test_tilt_deploys_through_the_registry(desk: Desk) -> None:
    if not TILT.exists():
        missing("tilt", "run scripts/programs --release")
    desk.run("wherry", "local", "create", "--registry", "5001")
    page = (ROOT / "docs/local.md").read_text()
    (desk.folder / "Tiltfile").write_text(re.search(r"```python\n(.*?)```", page, re.DOTALL)[1])
    (desk.folder / "shop").mkdir(exist_ok=True)
    (desk.folder / "shop/Dockerfile").write_text(
        'FROM busybox:1\nRUN echo by-tilt > /made\nCMD ["tail", "-f", "/made"]\n'
    )
    create = ("kubectl", "create", "deployment", "shop", "--image=shop", "--dry-run=client")
    (desk.folder / "shop.yaml").write_text(desk.run(*create, "-oyaml"))
    desk.run("env", "TILT_DISABLE_ANALYTICS=1", TILT, "ci", "--port=0", "--timeout=5m")
    assert "localhost:5001/shop:tilt-" in desk.run("kubectl", "get", "deployment", "-owide")
    desk.wait("by-tilt", "kubectl", "logs", "deployment/shop")
