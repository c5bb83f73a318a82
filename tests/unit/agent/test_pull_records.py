"""Which pods may use a private image that is on the node already."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from support import virtual_loop
from wherry.agent.images.pull_records import PullRecords
from wherry.agent.images.puller import ImageError, ImagePuller
from wherry.agent.runtime.interface import Image, ImageAuth, RuntimeRefusedError
from wherry.agent.spec.views import Container
from wherry.api.objects.images import full_image_name

SHOP = "registry.test/shop:1"
IMAGE = Image("sha256:1", (SHOP,), ("registry.test/shop@sha256:" + "a" * 64,))
ANN = ImageAuth("ann", "secret", secret_uid="u1")


class Node:
    """A runtime with one image at most, whose registry knows only ann's password."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.images: list[Image] = []
        self.is_registry_up = True
        self.answers = True
        self.logins: list[ImageAuth] = []

    async def image(self, name):
        return next((i for i in self.images if name in (i.id, *i.tags, *i.digests)), None)

    async def list_images(self):
        return self.images

    async def pull_image(self, name, auth=None):
        if not self.is_registry_up or auth != ANN:
            raise RuntimeRefusedError("Unknown", "401 Unauthorized")
        self.images = [IMAGE]
        if not self.answers:
            raise asyncio.CancelledError  # the agent dies
        return IMAGE.id

    def starts(self, *auths: ImageAuth, name: str = SHOP, policy: str = "IfNotPresent") -> str:
        """Return "" or the reason why a container waits. Each call has a new agent."""

        async def node_logins(_):
            return self.logins

        container = Container(image=name, image_pull_policy=policy)

        async def main() -> str:
            clock = virtual_loop.VirtualClock()
            puller = ImagePuller(self, clock, node_logins, PullRecords(self.file))
            try:
                await puller.ensure("uid", container, auths, lambda *_: None)
            except ImageError as error:
                return error.reason
            except asyncio.CancelledError:
                return "died"
            return ""

        return virtual_loop.run(main())


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "pulls.json")


@pytest.mark.parametrize("name", [SHOP, IMAGE.id, *IMAGE.digests])
def test_pod_without_the_secret_cannot_use_the_image_by_any_name(node: Node, name: str) -> None:
    assert node.starts(ANN) == ""
    assert node.starts(name=name) == "ErrImagePull"
    assert node.starts(ImageAuth("bob", "x", secret_uid="u2"), name=name) == "ErrImagePull"
    assert node.starts(name=name, policy="Never") == "ErrImageNeverPull"


def test_the_secret_its_copy_and_its_new_password_need_no_registry(node: Node) -> None:
    assert node.starts(ANN) == ""
    node.is_registry_up = False
    for login in (ANN, replace(ANN, secret_uid="copy"), replace(ANN, password="new")):
        assert node.starts(login) == ""
    assert b'secret"' not in node.file.read_bytes()


def test_an_image_that_the_node_can_pull_is_for_every_pod(node: Node) -> None:
    assert node.starts(ANN) == ""
    node.logins = [replace(ANN, secret_uid="")]
    assert node.starts() == ""
    node.is_registry_up = False
    assert node.starts() == ""


def test_an_image_from_before_the_upgrade_stays_usable_after_a_pull_with_a_secret(node) -> None:
    node.images = [IMAGE]
    assert node.starts(ANN, policy="Always") == ""
    assert node.starts() == ""


def test_a_loaded_image_is_usable_beside_private_ones_of_its_repository(node: Node) -> None:
    assert node.starts(ANN) == ""
    node.images += [Image("sha256:2", ("registry.test/shop:2",))]
    assert node.starts(name="registry.test/shop:2") == ""
    node.images = [replace(IMAGE, tags=(SHOP, "registry.test/other:1"))]  # the same, loaded
    assert node.starts(name="registry.test/other:1") == ""
    assert node.starts() == "ErrImagePull"


def test_an_agent_that_dies_during_a_pull_leaves_the_image_private(node: Node) -> None:
    node.answers = False
    assert node.starts(ANN) == "died"
    assert node.starts() == "ErrImagePull"


def test_after_damage_to_the_records_every_pod_proves_its_login_again(node: Node) -> None:
    assert node.starts(ANN) == ""
    node.file.write_bytes(b"\0" * 10)
    assert [node.starts(), node.starts(ANN), node.starts()] == ["ErrImagePull", "", "ErrImagePull"]


def test_records_of_removed_images_are_dropped(node: Node) -> None:
    assert node.starts(ANN) == ""
    node.images = []
    node.is_registry_up = False
    node.starts(ANN, name="registry.test/other:1")
    assert b"shop" not in node.file.read_bytes()


@pytest.mark.parametrize(
    ("name", "full"),
    [
        ("pause", "docker.io/library/pause:latest"),
        ("rancher/mirrored-pause:3.6", "docker.io/rancher/mirrored-pause:3.6"),
        ("index.docker.io/pause:1", "docker.io/library/pause:1"),
        ("localhost:5000/pause", "localhost:5000/pause:latest"),
        ("registry.k8s.io/pause:3.9@sha256:1", "registry.k8s.io/pause@sha256:1"),
    ],
)
def test_short_image_names_are_completed_as_by_containerd(name: str, full: str) -> None:
    assert full_image_name(name) == full
