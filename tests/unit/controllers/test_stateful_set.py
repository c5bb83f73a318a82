"""StatefulSet decisions: which pod is next, which goes, and what happens to its claims."""

from dataclasses import dataclass, field
from typing import Any

import pytest

from support.objects.sets import brief, owned, revision, status_of
from support.objects.workloads import NOW, Json, meta, owner, template, view
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM, POD, STATEFUL_SET
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.times import format_time
from wherry.control.framework import Action, Create, Delete, Patch, Result
from wherry.controllers.stateful_set.controller import HASH_LABEL, _existing_pvcs, reconcile
from wherry.controllers.stateful_set.pod import new_claims
from wherry.controllers.views import StatefulSet

OLD = revision(STATEFUL_SET, 1, "nginx:1", hash_label=HASH_LABEL)
NEW = revision(STATEFUL_SET, 2, "nginx:2", hash_label=HASH_LABEL)
GOING = {"deletionTimestamp": format_time(NOW)}
PARALLEL = {"podManagementPolicy": "Parallel"}
DATA = {
    "metadata": {"name": "data", "labels": {"tier": "db"}, "finalizers": ["a.io/backup"]},
    "spec": {"accessModes": ["RWO"]},
}
WITH_DATA = {"volumeClaimTemplates": [DATA]}


def stateful_set(
    replicas: int = 3, image: str = "nginx:2", status: Json | None = None, **spec: Any
) -> StatefulSet:
    whole = {
        "replicas": replicas,
        "serviceName": "db",
        "selector": {"matchLabels": {"app": "web"}},
        "template": template(image),
        **spec,
    }
    status = {"currentRevision": OLD.metadata.name, **(status or {})}
    return view(StatefulSet, {"metadata": meta("web"), "spec": whole, "status": status})


def new(ordinal: int, **fields: Any) -> Pod:
    return _pod(ordinal, NEW.metadata.name, **fields)


def old(ordinal: int, **fields: Any) -> Pod:
    return _pod(ordinal, OLD.metadata.name, **fields)


def _pod(ordinal: int, of: str, **fields: Any) -> Pod:
    made = owned("StatefulSet", f"web-{ordinal}", of, **fields)
    made.metadata.labels["statefulset.kubernetes.io/pod-name"] = f"web-{ordinal}"
    return made


def rolling(**bounds: Any) -> Json:
    return {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": bounds}}


def decide(sts: StatefulSet, *pods: Pod, **more: Any) -> Result:
    return reconcile(sts, pods, more.pop("claims", {}), [OLD, NEW], now=NOW, **more)


def created(ordinal: int) -> tuple[str, str, str]:
    return "create", "Pod", f"web-{ordinal}"


def gone(*ordinals: int) -> list[object]:
    return [("delete", f"web-{n}") for n in ordinals]


@dataclass(frozen=True)
class Case:
    id: str
    pods: tuple[Pod, ...]
    want: list[object]
    replicas: int = 3
    spec: Json = field(default_factory=dict)


DOWN: dict[str, Any] = {"ready": False}
CASES = [
    Case("the first pod comes first", (), [created(0)]),
    Case("the next one when it serves", (new(0),), [created(1)]),
    Case("and not before", (new(0, **DOWN),), []),
    Case("a hole is filled first", (new(0), new(2)), [created(1)]),
    Case("a pod that is going is waited for", (new(0), new(1, **GOING), new(2)), []),
    Case("in parallel nobody waits", (new(1, **DOWN),), [created(0), created(2)], spec=PARALLEL),
    Case("ended pods are replaced", (new(0), new(1, phase="Failed"), new(2)), gone(1)),
    Case("those that succeeded too", (new(0, phase="Succeeded"), new(1), new(2)), gone(0)),
    Case("the highest goes first", (new(0), new(1), new(2)), gone(2), replicas=1),
    Case("one at a time", (new(0), new(1), new(2, **GOING)), [], replicas=1),
    Case(
        "scaling down waits for pods that serve nobody",
        (new(0), new(1, **DOWN), new(2, **DOWN)),
        [],
        replicas=1,
    ),
    Case("the lowest of which may go", (new(0), new(1, **DOWN)), gone(1), replicas=1),
    Case("nothing shrinks while a wanted pod is down", (new(0, **DOWN), new(1)), [], replicas=1),
    Case("in parallel all go", (new(0), new(1), new(2)), gone(2, 1), replicas=1, spec=PARALLEL),
    Case(
        "ordinals may start elsewhere",
        (new(0), new(5), new(6)),
        [created(7)],
        spec={"ordinals": {"start": 5}},
    ),
    Case(
        "what lies before the start is too many",
        (new(0), new(5), new(6), new(7)),
        gone(0),
        spec={"ordinals": {"start": 5}},
    ),
    Case("an update goes from the highest", (old(0), old(1), old(2)), gone(2)),
    Case("and waits for each pod", (old(0), old(1), new(2, **DOWN)), []),
    Case("down to the partition", (old(0), old(1), new(2)), [], spec=rolling(partition=2)),
    Case(
        "several may be away", (old(0), old(1), old(2)), gone(2, 1), spec=rolling(maxUnavailable=2)
    ),
    Case(
        "a small share is one",
        (old(0), old(1), old(2)),
        gone(2),
        spec=rolling(maxUnavailable="10%"),
    ),
    Case("scaling comes before updating", (old(0), old(1), old(2)), gone(2), replicas=2),
    Case(
        "OnDelete waits for a person",
        (old(0), old(1)),
        [created(2)],
        spec={"updateStrategy": {"type": "OnDelete"}},
    ),
    Case(
        "in parallel old pods that serve nobody go first, and working ones then stay",
        (old(0, **DOWN), old(1, **DOWN), old(2)),
        gone(1),
        spec=PARALLEL,
    ),
    Case(
        "no more of them than maxUnavailable",
        (old(0, **DOWN), old(1, **DOWN), old(2, **DOWN)),
        gone(2, 1),
        spec={**PARALLEL, **rolling(maxUnavailable=2)},
    ),
    Case(
        "the next one stays while one is going",
        (old(0, **DOWN), old(1, **DOWN), old(2, **DOWN, **GOING)),
        [],
        spec=PARALLEL,
    ),
    Case("or missing", (old(0, **DOWN), old(1, **DOWN)), [created(2)], spec=PARALLEL),
    Case("or not ready yet", (old(0, **DOWN), old(1, **DOWN), new(2, **DOWN)), [], spec=PARALLEL),
    Case("and then goes", (old(0, **DOWN), old(1, **DOWN), new(2)), gone(1), spec=PARALLEL),
    Case(
        "but not those that are ready and only not available yet",
        (old(0), old(1), old(2)),
        [],
        spec={**PARALLEL, "minReadySeconds": 60},
    ),
]


@pytest.mark.parametrize("case", CASES, ids=lambda c: c.id)
def test_pods_are_created_updated_and_deleted_by_ordinal(case: Case) -> None:
    actions = decide(stateful_set(case.replicas, **case.spec), *case.pods).actions
    assert brief(actions) == case.want


def only_pod(actions: Any) -> Json:
    [body] = [a.body for a in actions if isinstance(a, Create) and a.kind.kind == "Pod"]
    return body


@pytest.mark.parametrize("when_deleted", ["Retain", "Delete"])
def test_pvc_gets_the_owner_that_its_template_names(when_deleted: str) -> None:
    owners = [owner("Elasticsearch", "logs")]
    sts = stateful_set(
        volumeClaimTemplates=[DATA | {"metadata": {"name": "data", "ownerReferences": owners}}],
        persistentVolumeClaimRetentionPolicy={"whenDeleted": when_deleted},
    )
    (claim,) = new_claims(sts, 0)
    assert claim["metadata"]["ownerReferences"] == owners


def test_pod_gets_its_own_name_hostname_and_pvcs() -> None:
    own = template("nginx:2")
    own["spec"]["volumes"] = [{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]
    sts = stateful_set(template=own, **WITH_DATA)
    made = revision(STATEFUL_SET, 3, "nginx:2", hash_label=HASH_LABEL)
    made.data["spec"]["template"]["spec"]["volumes"] = own["spec"]["volumes"]
    actions = reconcile(sts, [new(0)], {}, [made], now=NOW).actions
    assert brief(actions) == [("create", "PersistentVolumeClaim", "data-web-1"), created(1)]
    pod = only_pod(actions)
    assert pod["metadata"]["labels"] == {
        "app": "web",
        "statefulset.kubernetes.io/pod-name": "web-1",
        "apps.kubernetes.io/pod-index": "1",
        "controller-revision-hash": made.metadata.name,
    }
    assert pod["metadata"]["ownerReferences"] == [owner("StatefulSet", "web")]
    assert (pod["spec"]["hostname"], pod["spec"]["subdomain"]) == ("web-1", "db")
    assert pod["spec"]["volumes"] == [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data-web-1"}},
        {"name": "tmp", "emptyDir": {}},
    ]
    [claim] = [a for a in actions if isinstance(a, Create) and a.kind.kind != "Pod"]
    assert claim.exists_ok
    assert claim.body["metadata"]["finalizers"] == ["a.io/backup"]
    assert claim.body["metadata"]["labels"] == {"tier": "db", "app": "web"}
    assert claim.body["spec"] == DATA["spec"]


def test_event_messages_match_upstream() -> None:
    actions = decide(stateful_set(**WITH_DATA)).actions
    told = [a.telling for a in actions if isinstance(a, Create) and a.telling is not None]
    assert [t.success for t in told] == [
        ("SuccessfulCreate", "create Claim data-web-0 Pod web-0 in StatefulSet web success"),
        ("SuccessfulCreate", "create Pod web-0 in StatefulSet web successful"),
    ]
    assert told[1].failure == (
        "FailedCreate",
        "create Pod web-0 in StatefulSet web failed error: {error}",
    )


def test_pod_below_the_partition_is_recreated_from_the_old_revision() -> None:
    sts = stateful_set(**rolling(partition=2))
    assert only_pod(decide(sts, old(0)).actions)["spec"]["containers"][0]["image"] == "nginx:1"
    last = only_pod(decide(sts, old(0), old(1)).actions)
    assert last["spec"]["containers"][0]["image"] == "nginx:2"


def test_status_counters_are_computed_from_pods() -> None:
    counted = status_of(decide(stateful_set(), old(0), old(1, **DOWN), new(2, **GOING)).actions)
    assert counted == {
        "observedGeneration": 1,
        "replicas": 3,
        "readyReplicas": 2,
        "availableReplicas": 2,
        "currentReplicas": 2,
        "currentRevision": OLD.metadata.name,
        "updateRevision": NEW.metadata.name,
        "collisionCount": 0,
    }
    done = status_of(decide(stateful_set(), new(0), new(1), new(2)).actions)
    assert done["currentRevision"] == done["updateRevision"] == NEW.metadata.name
    assert done["currentReplicas"] == done["updatedReplicas"] == 3


def test_stale_cache_updates_only_status_and_not_observed_generation() -> None:
    actions = decide(stateful_set(), new(0), current=False).actions
    assert brief(actions) == []
    assert "observedGeneration" not in status_of(actions)


def test_controller_revision_is_created_before_any_pod() -> None:
    sts = stateful_set(image="nginx:3")
    [(verb, kind, _)] = brief(decide(sts).actions)  # type: ignore[misc]
    assert (verb, kind) == ("create", "ControllerRevision")
    taken = decide(sts, name_taken=True).actions
    assert (brief(taken), status_of(taken)["collisionCount"]) == ([], 1)


def test_old_revisions_are_deleted_unless_a_partition_still_uses_them() -> None:
    pods = [new(n) for n in range(3)]
    done = {"currentRevision": NEW.metadata.name}
    sts = stateful_set(status=done, revisionHistoryLimit=0)
    assert brief(decide(sts, *pods).actions) == [("delete", OLD.metadata.name)]
    held = stateful_set(revisionHistoryLimit=0, **rolling(partition=2))
    assert brief(decide(held, old(0), old(1), new(2)).actions) == []


def test_stateful_set_is_requeued_when_min_ready_seconds_elapse() -> None:
    sts = stateful_set(minReadySeconds=60)
    result = decide(sts, new(0, ready_for_s=50))
    assert (brief(result.actions), result.again_s) == ([], pytest.approx(10))


def test_adopted_pod_gets_pod_name_and_index_labels() -> None:
    adopted = owned("StatefulSet", "web-0", NEW.metadata.name)
    [patch] = [a for a in decide(stateful_set(1), adopted).actions if isinstance(a, Patch)][1:]
    assert patch.body["metadata"]["labels"] == {
        "statefulset.kubernetes.io/pod-name": "web-0",
        "apps.kubernetes.io/pod-index": "0",
    }


def claim(ordinal: int, *owners: Json, **fields: Any) -> dict[str, ObjectMeta]:
    name = f"data-web-{ordinal}"
    return {name: view(ObjectMeta, meta(name, ownerReferences=[*owners], **fields))}


SET = owner("StatefulSet", "web")
POD_1 = {**owner("Pod", "web-1"), "apiVersion": "v1"}


@pytest.mark.parametrize(
    ("deleted", "scaled", "wanted", "unwanted"),
    [
        ("Retain", "Retain", None, None),
        ("Delete", "Retain", SET, SET),
        ("Retain", "Delete", None, POD_1),
        ("Delete", "Delete", SET, POD_1),
    ],
)
@pytest.mark.parametrize("was", [None, SET, POD_1])
def test_claims_get_the_owner_that_the_retention_policy_asks_for(
    deleted: str, scaled: str, wanted: Json | None, unwanted: Json | None, was: Json | None
) -> None:
    policy = {"whenDeleted": deleted, "whenScaled": scaled}
    for replicas, want in ((2, wanted), (1, unwanted)):
        sts = stateful_set(replicas, persistentVolumeClaimRetentionPolicy=policy, **WITH_DATA)
        claims = claim(0, *([wanted] if wanted else [])) | claim(1, *([was] if was else []))
        actions = decide(sts, new(0), new(1), claims=claims).actions
        patched = [a for a in actions if isinstance(a, Patch) and a.name == "data-web-1"]
        owners = [a.body["metadata"]["ownerReferences"] for a in patched]
        assert owners == ([] if want == was else [[want] if want else None])
        if patched and replicas == 1:
            assert brief(actions) == [("patch", "data-web-1"), *gone(1)]  # in this order


def test_blocked_scale_down_does_not_give_pvcs_to_the_surplus_pods() -> None:
    policy = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}
    sts = stateful_set(1, **WITH_DATA, **policy)
    unready = new(0, ready=False)
    for surplus in (new(1), new(1, **GOING)):
        assert brief(decide(sts, unready, surplus, claims=claim(0) | claim(1)).actions) == []
    begun = claim(0) | claim(1, POD_1)
    assert brief(decide(sts, unready, new(1, **GOING), claims=begun).actions) == []


def test_pvcs_controlled_by_another_owner_are_left_alone() -> None:
    sts = stateful_set(
        1, persistentVolumeClaimRetentionPolicy={"whenDeleted": "Delete"}, **WITH_DATA
    )
    predecessor = {**SET, "uid": "uid-before"}
    for other in (predecessor, owner("Backup", "b")):
        assert brief(decide(sts, new(0), claims=claim(0, other)).actions) == []


def test_pod_is_not_created_while_its_pvc_is_about_to_be_deleted() -> None:
    going = decide(stateful_set(**WITH_DATA), claims=claim(0, **GOING)).actions
    assert brief(going) == ["FailedCreate"]
    policy = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}
    last = {**owner("Pod", "web-0", "uid-before"), "apiVersion": "v1"}
    sts = stateful_set(**WITH_DATA, **policy)
    assert brief(decide(sts, claims=claim(0, last)).actions) == []
    assert brief(decide(sts, claims=claim(0)).actions) == [created(0)]


def test_a_pod_is_not_made_on_the_claim_of_a_deleted_set_of_the_same_name() -> None:
    """The garbage collector deletes that claim, and the pod would write to it until it ends."""
    sts = stateful_set(1, **WITH_DATA)
    former = {**SET, "uid": "uid-former"}
    other = {"apiVersion": "v1", "kind": "ConfigMap", "name": "c", "uid": "uid-c"}
    made = ("create", "Pod", "web-0")
    assert made not in brief(decide(sts, claims=claim(0, former)).actions)
    for owners in ((), (SET,), (former, other)):
        assert made in brief(decide(sts, claims=claim(0, *owners)).actions)


def test_deleted_pvc_of_a_pending_pod_is_recreated() -> None:
    waiting = new(0, phase="Pending", ready=False)
    actions: list[Action] = list(decide(stateful_set(**WITH_DATA), waiting).actions)
    assert brief(actions) == [("create", "PersistentVolumeClaim", "data-web-0")]


def test_other_owner_references_of_a_pvc_are_preserved() -> None:
    sts = stateful_set(
        1, persistentVolumeClaimRetentionPolicy={"whenDeleted": "Delete"}, **WITH_DATA
    )
    other = {"apiVersion": "v1", "kind": "ConfigMap", "name": "c", "uid": "uid-c"}
    actions = decide(sts, new(0), claims=claim(0, other)).actions
    (patch,) = [a for a in actions if isinstance(a, Patch) and a.name == "data-web-0"]
    assert patch.body["metadata"]["ownerReferences"] == [other, SET]


@pytest.mark.parametrize(("spec", "count"), [({}, 1), (PARALLEL, 501)])
def test_reconcile_cost_does_not_grow_with_spec_replicas(spec: Json, count: int) -> None:
    pods = (old(0), old(10**9, phase="Failed"))
    sts = stateful_set(2**31 - 1, **spec, **WITH_DATA)
    actions = decide(sts, *pods).actions
    assert sum(isinstance(each, Create) and each.kind == POD for each in actions) == count
    assert [each.name for each in actions if isinstance(each, Delete)] == (
        [f"web-{10**9}"] if spec else []
    )
    assert _existing_pvcs(sts, pods, {PERSISTENT_VOLUME_CLAIM: {}}) == {}


@pytest.mark.parametrize(
    ("spec", "pods", "counted", "image"),
    [
        pytest.param({}, (old(1), new(2, **DOWN)), 1, "nginx:1", id="not reached"),
        pytest.param(PARALLEL, (old(1), new(2, **DOWN)), 1, "nginx:1", id="not reached, Parallel"),
        pytest.param(rolling(), (old(1), new(2, **DOWN)), 1, "nginx:2", id="partition 0"),
        pytest.param({}, (old(0), old(1)), 3, "nginx:2", id="its turn, the status lags"),
        pytest.param(PARALLEL, (old(1), old(2)), 2, "nginx:2", id="replaced ahead of its turn"),
        pytest.param({}, (new(1), new(2, **DOWN)), 0, "nginx:2", id="all were updated"),
    ],
)
def test_missing_pod_keeps_its_revision_until_the_update_reaches_it(
    spec: Json, pods: tuple[Pod, ...], counted: int, image: str
) -> None:
    sts = stateful_set(status={"currentReplicas": counted}, **spec)
    assert only_pod(decide(sts, *pods).actions)["spec"]["containers"][0]["image"] == image


def test_parallel_update_names_the_pod_that_blocks_it_and_a_remedy_that_works() -> None:
    pods = old(0, phase="Pending", **DOWN), old(1), old(2)
    actions = decide(stateful_set(**PARALLEL, **rolling(partition=2)), *pods).actions
    assert brief(actions) == ["UpdateBlocked"]
    assert "web-2 is not updated while Pod web-0 is not ready" in str(actions)
    raised = stateful_set(**PARALLEL, **rolling(partition=2, maxUnavailable=2))
    assert brief(decide(raised, *pods).actions) == gone(2)


def test_pod_has_generate_name_beside_its_name() -> None:
    assert only_pod(decide(stateful_set()).actions)["metadata"]["generateName"] == "web-"
