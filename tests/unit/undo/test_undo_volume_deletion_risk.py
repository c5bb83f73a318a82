"""After which steps of an undo a controller would delete a volume."""

import pytest

from support.objects.undo import DB, HELM_CHART, PVC, THEN, obj, owned_by, pvc, ref, state, volume
from wherry.api import kinds as k
from wherry.api.kinds import Kind
from wherry.undo.state_plan_types import UndoStep
from wherry.undo.volume_deletion import describe_deleted_volumes, owned_claims, storage_namespace

PV = ref(k.PERSISTENT_VOLUME)
SET = ref(k.STATEFUL_SET, "db")
AUTOSCALER = ref(Kind("autoscaling", "v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers"))
CHART = ref(HELM_CHART, "web", "kube-system")


def warning(of, actual, desired, storage, **more):
    step = UndoStep(ref=of, verb="update", actual=actual, desired=desired)
    return describe_deleted_volumes(state(storage=storage, **more), step)


def pvcs(*names, namespace="shop", **meta):
    refs = [ref(PVC.kind, name, namespace) for name in names]
    return {each: pvc(each, **meta) for each in refs}


def stateful_set(replicas, when_scaled="Delete", templates=("data",), start=0, **meta):
    spec = {
        "replicas": replicas,
        "ordinals": {"start": start},
        "volumeClaimTemplates": [{"metadata": {"name": name}} for name in templates],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled},
    }
    return obj(SET, spec=spec, **meta)


@pytest.mark.parametrize(
    "storage",
    [{}, {PVC: pvc(uid="u2")}, {PVC: pvc(deleting=True)}],
    ids=["deleted", "created again", "terminating"],
)
def test_reclaim_policy_delete_needs_consent_unless_the_pvc_holds_the_volume(storage):
    assert warning(PV, volume("Retain"), volume("Delete"), storage) == (
        "the reclaim policy Delete erases the data of persistentvolumeclaim/data, which no longer "
        "holds it. To get that PVC back instead: wherry undo persistentvolumeclaim/data -n shop"
    )


@pytest.mark.parametrize(
    ("actual", "desired", "storage"),
    [
        (volume("Retain"), volume("Delete"), {PVC: pvc()}),
        (volume("Retain"), volume("Retain"), {}),
        (volume("Delete"), volume("Delete"), {}),
        (volume("Retain", holder_uid=""), volume("Delete"), {}),
    ],
    ids=["bound", "stays Retain", "was Delete", "only reserved"],
)
def test_reclaim_policy_that_erases_nothing_needs_no_consent(actual, desired, storage):
    assert not warning(PV, actual, desired, storage)


THREE = pvcs("data-db-0", "data-db-1", "data-db-2")
UNRELATED = (
    pvcs("data-web-5", "data-db-old")
    | pvcs("data-db-5", namespace="other")
    | {ref(k.STATEFUL_SET, "data-db-6"): stateful_set(1)}
)


@pytest.mark.parametrize(
    ("actual", "desired", "ordinals"),
    [
        (stateful_set(3), stateful_set(1), [1, 2]),
        (stateful_set(3), stateful_set(3), []),
        (stateful_set(3), stateful_set(3, start=1), [0]),
        (stateful_set(3), stateful_set(1, "Retain"), []),
        (stateful_set(2), stateful_set(1), [1]),
        (stateful_set(2, "Retain"), stateful_set(2), [2]),
        (None, stateful_set(2), [2]),
    ],
)
def test_scale_down_names_the_pvcs_that_when_scaled_delete_removes(actual, desired, ordinals):
    names = ", ".join(f"persistentvolumeclaim/data-db-{each}" for each in ordinals)
    expected = f"whenScaled: Delete deletes {names} with the data" if ordinals else ""
    assert warning(SET, actual, desired, THREE | UNRELATED) == expected


@pytest.mark.parametrize(
    ("actual", "desired", "expected"),
    [
        (stateful_set(3), stateful_set(2), True),
        (stateful_set(3), stateful_set(3, start=1), True),
        (stateful_set(3), stateful_set(4), False),
        (stateful_set(0), stateful_set(1), False),
        (stateful_set(3), stateful_set(2, templates=()), False),
    ],
)
def test_every_scale_down_needs_consent_if_pvcs_cannot_be_listed(actual, desired, expected):
    assert bool(warning(SET, actual, desired, {}, unread_storage={"shop"})) == expected


def autoscaler(minimum, maximum, kind="StatefulSet", name="db"):
    target = {"kind": kind, "name": name}
    spec = {"scaleTargetRef": target, "minReplicas": minimum, "maxReplicas": maximum}
    return obj(AUTOSCALER, spec=spec)


@pytest.mark.parametrize(
    ("actual", "desired", "replicas"),
    [
        (autoscaler(3, 5), autoscaler(1, 5), 1),
        (None, autoscaler(2, 5), 2),
        (autoscaler(1, 5), autoscaler(1, 2), 2),
        (autoscaler(1, 5), autoscaler(1, 4), None),
        (autoscaler(1, 2), autoscaler(1, 2), None),
        (None, autoscaler(1, 5, kind="Deployment"), None),
        (None, autoscaler(1, 5, name="gone"), None),
    ],
)
def test_autoscaler_with_lower_bounds_may_delete_pvcs_of_a_stateful_set(actual, desired, replicas):
    text = warning(AUTOSCALER, actual, desired, THREE | {SET: stateful_set(3)})
    expected = f"it may scale statefulset/db down to {replicas}" if replicas else ""
    assert text.partition(",")[0] == expected


def test_older_spec_of_a_custom_resource_may_delete_the_pvcs_created_since():
    owners = owned_by(DB, "u1")
    old = pvcs("old", owners=owners)
    storage = old | pvcs("new", owners=owners, created=THEN)
    one = obj(DB, spec={"instances": 1})
    two = obj(DB, spec={"instances": 2})

    assert warning(DB, two, one, storage) == (
        "its operator may delete persistentvolumeclaim/new, created since, with the data"
    )
    assert not warning(DB, two, one, old)
    assert not warning(DB, two, two, storage)
    assert not warning(DB, None, one, storage)
    assert not warning(ref(k.DEPLOYMENT), two, one, storage)


IN_CHART = {"notes": {"meta.helm.sh/release-name": "web"}}


@pytest.mark.parametrize(
    ("owner", "storage", "names"),
    [
        (DB, pvcs("a", owners=owned_by(DB, "u1")) | pvcs("b", owners=owned_by(DB, "u2")), ["a"]),
        (DB, pvcs("data-db-0") | {SET: stateful_set(1, owners=owned_by(DB, "u1"))}, ["data-db-0"]),
        (DB, THREE | {SET: stateful_set(1, "Retain", owners=owned_by(DB, "u1"))}, []),
        (CHART, pvcs("a", **IN_CHART) | pvcs("b") | pvcs("c", namespace="x", **IN_CHART), ["a"]),
        (ref(DB.kind, "web"), pvcs("a", **IN_CHART), []),
    ],
)
def test_pvcs_belong_to_their_owner_their_helm_chart_or_their_stateful_set(owner, storage, names):
    found = owned_claims(
        state(storage=storage), owner, obj(owner, spec={"targetNamespace": "shop"})
    )
    assert [each.name for each in found] == names


def test_pvcs_are_looked_for_in_the_namespace_that_the_object_acts_on():
    spec = {"spec": {"targetNamespace": "prod"}}
    assert storage_namespace(PV, volume()) == "shop"
    assert storage_namespace(CHART, spec) == "prod"
    assert storage_namespace(DB, spec) == "shop"
