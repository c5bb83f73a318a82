"""How superseded directories get their marks, and where a volume goes that points at one."""

import msgspec
import pytest

from support.controllers.one_pass import queued_keys, reconcile, summary
from support.objects.claims import manifest
from support.objects.volume_states import bound_pvc, pending_pvc, pv
from wherry.api import local_path
from wherry.api.kinds import NODE
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume
from wherry.api.volumes.claim_hold import NEXT
from wherry.api.volumes.kept import DISPLACED, RESTORING
from wherry.api.volumes.superseded import (
    ORDER,
    STALE,
    SWITCHED,
    Mark,
    Place,
    StaleReport,
    Switch,
    annotation_key,
    encode,
    inherited_mark,
    leaving_annotations,
    parse,
)
from wherry.controllers.volume.provisioning.local_path_marks import (
    DisplacementMarker,
    MarkCourier,
    MarkFollower,
    place_to_follow,
)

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


def test_volume_does_not_follow_a_mark_to_where_it_is():
    report = StaleReport(volume="x", directory="/s/x.a", mark=mark("/s/y.a", "x/u", "y/v"))
    assert place_to_follow("n2", report, at("n2", "/s/x.a")) is None


def node(notes=None, name="n1", **meta):
    return manifest(NODE, name, {"annotations": notes or {}, **meta})


def local(name="x", owner="n1", notes=None, claim_uid="u", **more):
    own = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: owner} | (notes or {})
    return pv(claim_uid=claim_uid, name=name, notes=own, local={"path": f"/s/{name}"}, **more)


def patched(result):
    return [(each.name, each.body["metadata"]["annotations"]) for each in result.actions]


ORDER_KEY = annotation_key(ORDER, "/s/x")
ORDERED = {ORDER_KEY: encode(mark("/s/x.a", "x/u"))}
ANSWERED = {ORDER_KEY: local_path.DONE}
REMOVED = {ORDER_KEY: None}
DELIVERY = {
    "new order": ([local(notes=ORDERED), node()], [("n1", ORDERED)]),
    "delivered": ([local(notes=ORDERED), node(ORDERED)], []),
    "answered": ([local(notes=ORDERED), node(ANSWERED)], [("x", REMOVED)]),
    "removed from the volume": ([local(), node(ANSWERED)], [("n1", REMOVED)]),
    "volume deleted before the answer": ([node(ORDERED)], []),
    "no Node": ([local(notes=ORDERED)], []),
    "unreadable": ([local(notes={ORDER_KEY: "?"}), node()], []),
}


@pytest.mark.parametrize(("objects", "patches"), DELIVERY.values(), ids=DELIVERY)
def test_order_goes_to_its_node_and_leaves_the_volume_first_when_answered(objects, patches):
    assert patched(reconcile(MarkCourier("p"), "n1", *objects)) == patches
    assert not reconcile(MarkCourier("p"), "n2", node(name="n2"), *objects).actions


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (None, local(owner="n2", notes=ORDERED), {"n1"}),
        (local(notes=ORDERED), None, {"n1"}),
        (None, node(), {"n1"}),
        (node(uid="earlier"), node(), {"n1"}),
        (node(ORDERED), node(ANSWERED), {"n1"}),
        (node(ORDERED), node(), {"n1"}),
        (node(), node({"a": "b"}), set()),
        (node(ORDERED), None, set()),
    ],
)
def test_node_is_queued_when_it_is_new_or_has_orders(old, new, keys):
    assert queued_keys(MarkCourier("p"), old, new) == keys


UNDONE = {DISPLACED: "2027-01-01T00:00:00Z"}
LEFT = local(notes=UNDONE, phase="Released")
HEIR = local("y", "n2", claim_uid="c")


@pytest.mark.parametrize(
    ("found", "hostname"),
    [(node(name="n2", labels={local_path.HOSTNAME: "host-2"}), "host-2"), (None, "n2")],
)
def test_displaced_volume_gets_one_mark_that_leads_to_the_next_volume_of_its_pvc(found, hostname):
    marker = DisplacementMarker("p")
    [(name, notes)] = patched(reconcile(marker, "x", LEFT, HEIR, bound_pvc("y"), found))
    order = parse(notes[ORDER_KEY], Mark)
    assert (name, order.node, order.owners) == ("x", "n1", ("x/u", "y/c"))
    assert order.successor == Place("n2", hostname, "/s/y")
    assert not reconcile(marker, "x", local(notes=UNDONE | notes), HEIR, bound_pvc("y")).actions


def test_volume_that_was_moved_earlier_gets_a_mark_when_it_is_displaced():
    moved = leaving_annotations(at("n3", "/s/x.a"), Place("n1", "n1", "/s/x"))
    volume = local(notes=UNDONE | moved)
    assert reconcile(DisplacementMarker("p"), "x", volume, HEIR, bound_pvc("y")).actions


NO_MARK = {
    "no volume": ([HEIR, bound_pvc("y")], False),
    "not displaced": ([local(), HEIR, bound_pvc("y")], False),
    "no PVC": ([LEFT, HEIR], False),
    "PVC only names a volume": ([LEFT, HEIR, pending_pvc(volumeName="y")], False),
    "restore is unfinished": ([LEFT, HEIR, bound_pvc("y", notes={RESTORING: "1"})], False),
    "PVC has it again": ([LEFT, bound_pvc("x")], False),
    "next volume is not local-path": ([LEFT, pv(name="y"), bound_pvc("y")], False),
    "it is not local-path": ([pv(name="x", notes=UNDONE), HEIR, bound_pvc("y")], False),
    "next volume is not cached yet": ([LEFT, bound_pvc("y")], True),
}


@pytest.mark.parametrize(("objects", "is_retried"), NO_MARK.values(), ids=NO_MARK)
def test_no_mark_is_ordered_until_another_local_path_volume_has_the_files(objects, is_retried):
    result = reconcile(DisplacementMarker("p"), "x", *objects)
    assert not result.actions
    assert (result.again_s is not None) == is_retried


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [(None, bound_pvc("y"), {"x"}), (None, pending_pvc(), set()), (bound_pvc("y"), None, set())],
)
def test_bound_pvc_queues_its_displaced_volumes(old, new, keys):
    assert queued_keys(DisplacementMarker("p"), old, new, LEFT, HEIR) == keys


STALE_KEY = annotation_key(STALE, "/s/x")


def reporting(*owners):
    report = StaleReport(volume="x", directory="/s/x", mark=mark("/s/x.a", *owners))
    return node({STALE_KEY: encode(report)})


FOLLOW = ["patch PersistentVolume", "VolumeFollowsFiles"]
FOLLOWING = {
    "own files": ([reporting("x/u"), local()], FOLLOW),
    "files of a deleted volume": ([reporting("x/u", "y/c"), local()], FOLLOW),
    "announced already": ([reporting("x/u"), local(notes={NEXT: "{}"})], []),
}


@pytest.mark.parametrize(("objects", "actions"), FOLLOWING.values(), ids=FOLLOWING)
def test_reported_volume_is_sent_after_its_files_once_and_the_report_stays(objects, actions):
    result = reconcile(MarkFollower("p"), "n1", *objects)
    assert summary(result) == actions
    assert result.again_s


NOT_FOLLOWED = {
    "volume has left": [reporting("x/u"), local(owner="n2")],
    "volume is deleted": [reporting("x/u")],
    "another volume has the files": [reporting("x/u", "y/c"), local(), HEIR],
    "no owners": [reporting(), local()],
    "unreadable": [node({STALE_KEY: "?"}), local()],
}


@pytest.mark.parametrize("objects", NOT_FOLLOWED.values(), ids=NOT_FOLLOWED)
def test_report_with_nothing_to_follow_is_removed(objects):
    result = reconcile(MarkFollower("p"), "n1", *objects)
    assert patched(result) == [("n1", {STALE_KEY: None})]
    assert result.again_s is None


def test_deleted_node_sends_no_volume_away():
    assert not reconcile(MarkFollower("p"), "n1", local()).actions


@pytest.mark.parametrize(
    ("new", "keys"), [(reporting("x/u"), {"n1"}), (node(ORDERED), set()), (None, set())]
)
def test_only_a_node_that_reports_a_stale_directory_is_queued(new, keys):
    assert queued_keys(MarkFollower("p"), node(), new) == keys
