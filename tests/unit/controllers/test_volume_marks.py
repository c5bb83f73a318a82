"""Where a volume goes when a node reports that it points at a superseded directory."""

import msgspec
import pytest

from wherry.api import local_path
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume
from wherry.api.volumes.superseded import (
    SWITCHED,
    Mark,
    Place,
    StaleReport,
    Switch,
    encode,
    inherited_mark,
)
from wherry.controllers.volume.provisioning.local_path_marks import place_to_follow

REF = {"namespace": "shop", "name": "db", "uid": "u"}


def at(node: str, path: str, switch: Switch | None = None) -> PersistentVolume:
    notes = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: node}
    notes[SWITCHED] = encode(switch or Switch())
    spec = {"claimRef": REF, "local": {"path": path}}
    body = {"metadata": {"name": "x", "annotations": notes}, "spec": spec}
    return msgspec.convert(body, PersistentVolume)


def mark(path: str, *owners: str, revision: int = 7, namespace: str = "shop") -> Mark:
    successor = Place("n2", "n2", path)
    return Mark(
        node="n1",
        directory="/s/x",
        successor=successor,
        revision=revision,
        namespace=namespace,
        owners=owners,
    )


@pytest.mark.parametrize(
    ("found", "reported", "expected"),
    [
        (at("n1", "/s/x"), mark("/s/x.a", "x/u"), ("/s/x.a", ())),
        (at("n1", "/s/x"), mark("/s/y.a", "x/u", "y/v"), ("/s/x.a", ("y/v",))),
        (at("n1", "/s/x"), mark("/s/y", "x/u", "y/v"), ("/s/x.r7", ("y/v",))),
        (at("n1", "/s/x"), mark("/etc", "x/u"), ("/x.r7", ())),
        (at("n1", "/s/x.b"), mark("/s/x.a", "x/u"), None),
        (at("n3", "/s/x"), mark("/s/x.a", "x/u"), None),
    ],
)
def test_node_sends_only_its_own_volume_to_a_directory_of_that_name(found, reported, expected):
    place = place_to_follow("n1", StaleReport(volume="x", directory="/s/x", mark=reported), found)
    assert (place and (place.path, place.follows.aliases)) == expected


@pytest.mark.parametrize(
    ("switch", "candidate", "is_followed"),
    [
        (Switch(), mark("/s/y.a", "x/u", "y/v"), True),
        (Switch(3, ("y/v",)), mark("/s/y.b", "y/v"), True),
        (Switch(7), mark("/s/x.a", "x/u"), False),
        (Switch(), mark("/s/y.a", "y/v"), False),
        (Switch(), mark("/s/y.a", "x/u", "y/v", namespace="other"), False),
    ],
)
def test_volume_without_a_directory_follows_only_later_marks_of_its_files(
    switch, candidate, is_followed
):
    assert bool(inherited_mark(at("n1", "/s/x", switch), [candidate])) == is_followed
