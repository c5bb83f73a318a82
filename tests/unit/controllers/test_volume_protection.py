"""Finalizers of PVCs in use, PVCs of ephemeral volumes, and the cleanup after a volume command."""

import msgspec
import pytest

from support.controllers.one_pass import queued_keys, reconcile, summary
from support.objects.claims import manifest, mounts
from support.objects.volume_states import DELETING, KEY, bound_pvc, controlled_by, free_pv, pod, pv
from wherry.api import kinds as k
from wherry.api.objects.storage import ATTRIBUTES_PROTECTION, CLAIM_PROTECTION, VOLUME_PROTECTION
from wherry.api.volumes.claim_hold import HOLD, NEXT, Next, Record
from wherry.api.volumes.superseded import ORDER, Arrival, Switch, parse_order, with_prefix
from wherry.controllers.volume.ephemeral import EphemeralVolumeController
from wherry.controllers.volume.protection import (
    AttributesClassProtection,
    ClaimProtection,
    VolumeProtection,
)
from wherry.controllers.volume.pvc_hold_expiry import (
    DirectorySwitchController,
    HoldExpiryController,
)

PROTECTED = {"finalizers": [CLAIM_PROTECTION]}
TERMINATING = bound_pvc(meta=PROTECTED | DELETING)
SCRATCH = [{"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]
OWN = controlled_by("Pod", "p")
STOPPED = DELETING | {"deletionGracePeriodSeconds": 0}
STOPPING = DELETING | {"deletionGracePeriodSeconds": 30}


def finalizers(result):
    return [action.body["metadata"]["finalizers"] for action in result.actions]


@pytest.mark.parametrize(
    ("cached", "live", "patches"),
    [
        ([], [], []),
        ([bound_pvc()], [], [[CLAIM_PROTECTION]]),
        ([bound_pvc(meta=PROTECTED)], [], []),
        ([bound_pvc(meta=DELETING)], [], []),
        ([TERMINATING], [], [None]),
        ([TERMINATING, pod()], [], []),
        ([TERMINATING], [pod()], []),
        ([TERMINATING], [pod(meta=STOPPED)], []),
        ([TERMINATING], [pod(node="")], [None]),
        ([TERMINATING], [pod(volumes=mounts("other"))], [None]),
    ],
)
def test_pvc_keeps_its_finalizer_while_a_scheduled_pod_uses_it(cached, live, patches):
    assert finalizers(reconcile(ClaimProtection(), KEY, *cached, live=live)) == patches
    assert not reconcile(ClaimProtection(), KEY, *cached, live=live, current=False).actions


@pytest.mark.parametrize(
    ("owner", "pod_meta", "is_kept"),
    [(OWN, {}, True), (OWN, STOPPING, True), (OWN, STOPPED, False), ({}, {}, False)],
)
def test_ephemeral_pvc_is_protected_only_until_its_own_pod_has_stopped(owner, pod_meta, is_kept):
    pvc = bound_pvc(name="p-tmp", meta=PROTECTED | DELETING | owner)
    result = reconcile(ClaimProtection(), "default/p-tmp", pvc, pod(meta=pod_meta, volumes=SCRATCH))
    assert finalizers(result) == ([] if is_kept else [None])


@pytest.mark.parametrize(("phase", "patches"), [("Bound", []), ("Released", [None])])
def test_persistent_volume_keeps_its_finalizer_while_it_is_bound(phase, patches):
    volume = pv(phase, meta=DELETING | {"finalizers": [VOLUME_PROTECTION]})
    assert finalizers(reconcile(VolumeProtection(), "v", volume)) == patches


@pytest.mark.parametrize(
    ("user", "keys"),
    [
        (pv(), set()),
        (pv(volumeAttributesClassName="fast"), {"fast"}),
        (bound_pvc(status={"currentVolumeAttributesClassName": "fast"}), {"fast"}),
    ],
)
def test_volume_attributes_class_keeps_its_finalizer_until_its_last_user_is_gone(user, keys):
    fast = manifest(
        k.VOLUME_ATTRIBUTES_CLASS, "fast", DELETING | {"finalizers": [ATTRIBUTES_PROTECTION]}
    )
    controller = AttributesClassProtection()
    assert finalizers(reconcile(controller, "fast", fast, user)) == ([] if keys else [None])
    assert queued_keys(controller, user, None) == keys
    assert queued_keys(controller, None, user) == set()


WITH_SCRATCH = pod(volumes=[*SCRATCH, *mounts("c")])


@pytest.mark.parametrize(
    ("objects", "actions"),
    [
        ([], []),
        ([WITH_SCRATCH], ["create PersistentVolumeClaim"]),
        ([pod(volumes=SCRATCH, meta=DELETING)], []),
        ([WITH_SCRATCH, bound_pvc(name="p-tmp", meta=OWN)], []),
        ([WITH_SCRATCH, bound_pvc(name="p-tmp")], ["FailedBinding"]),
    ],
)
def test_ephemeral_volume_gets_a_pvc_of_its_own(objects, actions):
    controller = EphemeralVolumeController()
    assert summary(reconcile(controller, "default/p", *objects)) == actions
    assert not reconcile(controller, "default/p", *objects, current=False).actions


@pytest.mark.parametrize(
    ("old", "new", "is_queued"),
    [
        (None, WITH_SCRATCH, True),
        (pod(meta={"uid": "earlier"}), WITH_SCRATCH, True),
        (WITH_SCRATCH, WITH_SCRATCH, False),
        (WITH_SCRATCH, None, False),
        (None, pod(volumes=[]), False),
        (bound_pvc(name="p-tmp"), None, True),
        (None, bound_pvc(name="p-tmp"), False),
    ],
)
def test_pod_is_queued_when_it_is_new_or_its_ephemeral_pvc_is_deleted(old, new, is_queued):
    keys = queued_keys(EphemeralVolumeController(), old, new, WITH_SCRATCH)
    assert keys == ({"default/p"} if is_queued else set())


def held(id="1", renewals=0):
    return bound_pvc(notes={HOLD: msgspec.json.encode(Record(id, renewals=renewals)).decode()})


@pytest.mark.parametrize(
    ("later", "waited_s", "expires"),
    [
        (held(), 59, False),
        (held(), 60, True),
        (held(renewals=1), 60, False),
        (bound_pvc(), 60, False),
        (None, 60, False),
    ],
)
def test_hold_expires_a_minute_after_its_last_renewal(later, waited_s, expires):
    controller = HoldExpiryController(iter([0, waited_s]).__next__)
    assert reconcile(controller, KEY, held()).again_s == 60
    assert ("HoldExpired" in summary(reconcile(controller, KEY, later))) == expires


def moving(name="v", first="", id="1", claim_uid="c", path="/old"):
    place = msgspec.json.encode(Next(id, "n2", "n2", "/new.1", first)).decode()
    return pv(claim_uid=claim_uid, name=name, notes={NEXT: place}, local={"path": path})


SWITCHED = pv(name="w", local={"path": "/w.1"})


@pytest.mark.parametrize(
    ("objects", "outcome"),
    [
        ([], "waits"),
        ([pv()], "waits"),
        ([moving(), held()], "waits"),
        ([moving(), held("2")], "cancelled"),
        ([moving(), bound_pvc()], "cancelled"),
        ([moving(claim_uid=None)], "cancelled"),
        ([moving(first="v")], "cancelled"),
        ([moving(first="w")], "cancelled"),
        ([moving(first="w"), moving("w")], "waits"),
        ([moving(first="w"), pv(name="w")], "cancelled"),
        ([moving(first="w"), SWITCHED], "moved"),
        ([moving(first="w"), moving("w", id="2", path="/w.1")], "moved"),
    ],
)
def test_interrupted_move_follows_the_first_volume_of_its_pod(objects, outcome):
    actions = reconcile(DirectorySwitchController(), "v", *objects).actions
    done = ["moved" if "spec" in each.body else "cancelled" for each in actions]
    assert (done or ["waits"]) == [outcome]


def orders(result):
    [patch] = result.actions
    notes = patch.body["metadata"]["annotations"]
    return [parse_order(text) for text in with_prefix(notes, ORDER).values()]


def test_finished_move_orders_a_mark_for_the_old_directory():
    [mark] = orders(reconcile(DirectorySwitchController(), "v", moving(first="w"), SWITCHED))
    assert (mark.directory, mark.successor.path) == ("/old", "/new.1")


def test_volume_that_follows_its_files_needs_no_hold_and_tells_the_next_node():
    place = msgspec.json.encode(Next("1", "n2", "n2", "/new.1", follows=Switch(7))).decode()
    result = reconcile(DirectorySwitchController(), "v", pv(notes={NEXT: place}))
    assert orders(result) == [Arrival(node="n2", volume="v")]


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (None, moving(), {"v"}),
        (None, free_pv(), set()),
        (moving(), None, set()),
        (held(), None, {"v"}),
        (None, bound_pvc(), set()),
    ],
)
def test_only_volumes_with_a_move_or_a_hold_are_queued(old, new, keys):
    assert queued_keys(DirectorySwitchController(), old, new) == keys
