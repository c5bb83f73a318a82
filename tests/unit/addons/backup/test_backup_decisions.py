"""Tables for the backup controller: which PVCs it saves, on which node, and what it notes."""

import msgspec
import pytest

from support.objects.claims import manifest, mounts, on
from support.objects.volume_states import CSI, DELETING, bound_pvc, controlled_by, pending_pvc, pv
from wherry.addons.backup import replica_turns, schedule, task_queue, views
from wherry.addons.backup.views import COMMAND, BackupClusterView, DisruptionBudget
from wherry.api import kinds as k
from wherry.api import local_path
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BACKUP_TASK, BackupTask
from wherry.api.volumes.claim_hold import HOLD
from wherry.control.framework import Create, Delete, Patch

NOW = 1_800_000_000.0
DAY = 86_400
STOP = {backup.STOP: "true"}
LEFT_OUT = {backup.INCLUDE: "false"}
ON_N1 = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
VIEWS = {
    k.PERSISTENT_VOLUME_CLAIM: PersistentVolumeClaim,
    k.PERSISTENT_VOLUME: PersistentVolume,
    k.NODE: Node,
    k.POD: Pod,
    k.POD_DISRUPTION_BUDGET: DisruptionBudget,
    BACKUP_TASK: BackupTask,
}


def view(manifest):
    kind, obj = manifest
    meta = {"uid": obj["metadata"]["name"]} | obj["metadata"]
    return msgspec.convert(obj | {"metadata": meta}, VIEWS[kind])


def world(*manifests):
    found = {kind: {} for kind in VIEWS}
    for each in manifests:
        found[each[0]][view(each).metadata.key] = view(each)
    return BackupClusterView(
        claims=found[k.PERSISTENT_VOLUME_CLAIM],
        volumes=found[k.PERSISTENT_VOLUME],
        nodes=found[k.NODE],
        users=views.pods_by_claim(found[k.POD].values()),
        tasks=found[BACKUP_TASK],
        budgets=found[k.POD_DISRUPTION_BUDGET],
    )


def data(name="c", notes=None, *, meta=None, volume_notes=ON_N1, **spec):
    """Return a bound PVC and its volume, which has the same name."""
    meta = {"creationTimestamp": format_time(NOW - 99 * DAY)} | (meta or {})
    return (
        bound_pvc(name, name=name, notes={backup.UID: name} | (notes or {}), meta=meta),
        pv(claim_uid=name, name=name, claim_name=name, notes=volume_notes, **spec),
    )


def pod(name="p", *claims, node="n1", phase="Running", ready=True, **meta):
    status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(ready)}]}
    spec = {"nodeName": node, "volumes": mounts(*claims or ["c"])}
    return manifest(k.POD, name, meta, spec=spec, status=status)


def node(name="n1", **meta):
    return manifest(k.NODE, name, {"labels": {local_path.HOSTNAME: name}} | meta)


def task(name, action="Backup", claim="c", namespace="default", **status):
    spec = {"action": action, "claim": claim}
    return manifest(BACKUP_TASK, name, {"namespace": namespace}, spec=spec, status=status)


def budget(desired, healthy=3, expected=3, namespace="default", selector=True):
    status = {
        "desiredHealthy": desired,
        "currentHealthy": healthy,
        "expectedPods": expected,
        "disruptionsAllowed": max(healthy - desired, 0),
    }
    spec = {"selector": {"matchLabels": {"app": "db"}}} if selector else {}
    return manifest(
        k.POD_DISRUPTION_BUDGET, "pdb", {"namespace": namespace}, spec=spec, status=status
    )


def first_claim(of):
    return of.claims["default/c"]


@pytest.mark.parametrize(
    ("conditions", "taint", "expected"),
    [
        ({"Ready": "True"}, "other", True),
        ({"Ready": "True"}, "node.kubernetes.io/out-of-service", False),
        ({"Ready": "False", "DiskPressure": "True"}, "other", False),
    ],
)
def test_node_must_be_ready_and_in_service(conditions, taint, expected):
    status = {"conditions": [{"type": t, "status": s} for t, s in conditions.items()]}
    found = manifest(k.NODE, "n1", spec={"taints": [{"key": taint}]}, status=status)
    assert views.is_node_usable(view(found)) == expected
    assert not views.is_node_usable(None)


@pytest.mark.parametrize(
    ("spec", "words"),
    [({"csi": CSI}, "of the CSI driver"), ({"nfs": {}}, "not a directory on a node")],
)
def test_volume_that_cannot_be_backed_up_is_named_by_its_type(spec, words):
    assert words in views.why_not_backed_up(view(pv(**spec)))


@pytest.mark.parametrize(
    ("objects", "is_saved"),
    [
        ([bound_pvc(), pv()], True),
        ([bound_pvc()], False),
        ([pending_pvc(volumeName="v"), pv()], False),
        ([bound_pvc(), pv(claim_uid="other")], False),
        ([bound_pvc(meta=DELETING), pv()], False),
        ([bound_pvc(meta=controlled_by("Pod", "p")), pv()], False),
        ([bound_pvc(meta=controlled_by("Cluster", "db")), pv()], True),
    ],
)
def test_only_a_lasting_pvc_is_saved_and_only_from_its_own_volume(objects, is_saved):
    assert bool(world(*objects).claims_to_back_up()) == is_saved


@pytest.mark.parametrize(
    ("used_on", "affinity", "pods", "expected"),
    [
        ("", None, [], ""),
        ("", "n2", [], "n2"),
        ("", None, [pod(phase="Pending")], ""),
        ("", None, [pod(phase="Succeeded")], "n1"),
        ("n2", None, [pod(phase="Succeeded")], "n2"),
        ("n2", None, [pod()], "n1"),
        ("n2", None, [pod(), pod("q", node="n2")], "n2"),
        ("n2", "n1", [], "n1"),
        ("deleted", "n1", [], "deleted"),
    ],
)
def test_files_of_a_host_path_are_where_a_pod_runs_or_last_ran(used_on, affinity, pods, expected):
    volume = pv(
        notes={backup.USED_ON: used_on}, nodeAffinity={"required": affinity and on(affinity)}
    )
    assert world(node("n1"), node("n2"), *pods).node_with_files(view(volume)) == expected


DUMPS = {"annotations": {COMMAND: "dump"}}
REPLICA = DUMPS | controlled_by("ReplicaSet", "rs")


@pytest.mark.parametrize(
    ("pods", "names"),
    [
        ([pod("a", **DUMPS), pod("b", **DUMPS), pod("c")], ["a", "b"]),
        ([pod("a", **REPLICA), pod("b", ready=False, **REPLICA)], ["a"]),
        ([pod("a", phase="Failed", **DUMPS)], []),
        ([pod("a", "first", "c", **DUMPS)], []),
    ],
)
def test_dump_comes_from_one_running_pod_of_each_controller_with_its_first_pvc(pods, names):
    found = world(*data(), *pods)
    assert [
        each.metadata.name for each in found.pods_with_dump_command(first_claim(found))
    ] == names


@pytest.mark.parametrize(
    ("others", "companions"),
    [
        ([*data("wal", STOP), pod("p", "c", "wal")], ["wal"]),
        ([*data("wal"), pod("p", "c", "wal")], ["wal"]),
        ([*data("wal", {backup.STOP: "false"}), pod("p", "c", "wal")], []),
        ([*data("wal", STOP | LEFT_OUT), pod("p", "c", "wal")], []),
        ([*data("wal", STOP, meta=DELETING), pod("p", "c", "wal")], []),
        ([*data("wal", STOP), pod("p", "c", "wal", phase="Failed")], []),
    ],
)
@pytest.mark.parametrize("notes", [STOP, {}])
def test_pvcs_of_a_running_pod_are_saved_together(notes, others, companions):
    found = world(*data("c", notes), *others)
    assert found.companion_claims(first_claim(found)) == companions


EPHEMERAL = controlled_by("Pod", "p")
ON_N2 = ON_N1 | {local_path.OWNER: "n2"}


@pytest.mark.parametrize(
    ("others", "companions"),
    [
        pytest.param([], [], id="missing"),
        pytest.param(data("wal", meta=EPHEMERAL), [], id="ephemeral"),
        pytest.param(data("wal", STOP, meta=EPHEMERAL), ["wal"], id="ephemeral, with a stop"),
        pytest.param([*data("wal"), pod("q", "wal", node="n2")], [], id="used on two nodes"),
        pytest.param(
            [*data("wal"), pod("q", "wal", node="n2", phase="Failed")],
            ["wal"],
            id="no longer used on the other node",
        ),
    ],
)
def test_pvc_joins_the_set_of_its_pod_if_it_lasts_and_one_node_can_pause_it(others, companions):
    found = world(*data(), pod("p", "c", "wal"), *others)
    assert found.companion_claims(first_claim(found)) == companions


@pytest.mark.parametrize(
    ("notes", "others", "companions"),
    [
        pytest.param({}, data("wal"), ["wal"], id="both are idle"),
        pytest.param({}, [*data("wal"), pod()], [], id="it has a new pod"),
        pytest.param({}, [*data("wal"), pod("p", "wal")], [], id="the other has a new pod"),
        pytest.param(STOP, [*data("wal"), pod("p", "wal")], ["wal"], id="it asks for a stop"),
        pytest.param({}, data("wal", volume_notes=ON_N2), [], id="the other has moved"),
        pytest.param({}, [pending_pvc(name="wal")], [], id="the other has no volume"),
    ],
)
def test_pvc_without_a_pod_keeps_the_companions_that_have_not_moved_on(notes, others, companions):
    found = world(*data("c", {backup.SET: "wal"} | notes), *others)
    assert found.companion_claims(first_claim(found)) == companions


def test_nightly_backup_is_retried_when_its_back_off_has_passed():
    prefix = f"nightly-c-{int(NOW // DAY)}"
    failed = task(f"{prefix}-1", phase="Failed", finished=format_time(NOW))
    found = world(*data(), failed, task("of-a-user", phase="Running"))

    assert not list(schedule.nightly_backup_tasks(found, NOW, NOW + 59))
    [retry] = schedule.nightly_backup_tasks(found, NOW, NOW + 60)
    assert retry.body["metadata"]["name"] == f"{prefix}-2"


def test_only_failed_attempts_lengthen_the_back_off():
    prefix = f"nightly-c-{int(NOW // DAY)}"
    ends = enumerate(("Succeeded", "Failed"), 1)
    tasks = [task(f"{prefix}-{n}", phase=phase, finished=format_time(NOW)) for n, phase in ends]
    assert list(schedule.nightly_backup_tasks(world(*data(), *tasks), NOW, NOW + 60))


def verified(days_ago, **notes):
    return {
        backup.LAST: format_time(NOW),
        backup.VERIFIED: format_time(NOW - days_ago * DAY),
    } | notes


@pytest.mark.parametrize(
    ("objects", "is_due"),
    [
        (data(), False),
        (data("c", verified(30)), True),
        (data("c", verified(29)), False),
        (data("c", verified(-1)), True),
        (data("c", verified(7) | {backup.VERIFY_PROBLEM: "damaged"}), True),
        (data("c", verified(30), meta={"creationTimestamp": format_time(NOW)}), False),
        (data("c", verified(0)), False),
    ],
)
def test_backup_is_verified_monthly_and_weekly_after_a_failure(objects, is_due):
    assert bool(list(schedule.verification_tasks(world(*objects), NOW, NOW))) == is_due


def words(action):
    if isinstance(action, Patch):
        notes = action.body["metadata"]["annotations"]
        return {key.rpartition("/")[2]: value is not None for key, value in notes.items()}
    if isinstance(action, Create):
        return action.body["spec"]["action"]
    return "delete" if isinstance(action, Delete) else action.reason


def reports_lost(name="n1", uid="c"):
    return node(name, annotations={backup.MISSING + "c": uid, "unrelated": "c"})


ANSWERED = [{"c": False}]
REFILL = [{"refilled": True}, "VolumeRefilled", "Restore"]
ONLY_DUMPS = {backup.COPY: "dump"}
SAVED = ON_N1 | {backup.SAVED: "wal"}
SET = [*data("c", STOP), pod("p", "c", "wal"), reports_lost()]


@pytest.mark.parametrize(
    ("objects", "actions"),
    [
        ([*data(), reports_lost()], REFILL),
        ([*data("c", {backup.REFILLED: "then"}), reports_lost()], ["Restore"]),
        ([reports_lost()], ANSWERED),
        ([data()[1], reports_lost()], ANSWERED),
        ([*data(), reports_lost(uid="earlier")], ANSWERED),
        ([*data("c", {backup.ALLOW_EMPTY: "true"}), reports_lost()], ANSWERED),
        ([*data("c", ONLY_DUMPS), reports_lost()], [{"emptied": True}, "VolumeEmptied", *ANSWERED]),
        ([*data("c", ONLY_DUMPS), reports_lost("n2")], ANSWERED),
        ([*SET, *data("wal", STOP, volume_notes=SAVED)], []),
        ([*SET, *data("wal", STOP)], REFILL),
    ],
)
def test_lost_volume_is_restored_only_if_its_node_reports_the_present_pvc(objects, actions):
    assert list(map(words, schedule.restore_lost_volumes(world(*objects), NOW))) == actions


PROBLEM = {backup.PROBLEM: "it failed"}
STOPPED = {backup.STOPPED: "rs"}
SEEN = ON_N1 | {backup.SEEN: "1"}


@pytest.mark.parametrize(
    ("objects", "actions"),
    [
        ([pending_pvc()], []),
        (data("c", PROBLEM | {backup.DATABASE: "MySQL"}), []),
        (data("c", PROBLEM | LEFT_OUT), [{"problem": False}]),
        ([*data("c", PROBLEM | LEFT_OUT), pod(**DUMPS)], []),
        ([*data("c", STOPPED), pod()], [{"stopped": False}]),
        ([*data("c", STOPPED), pod(ready=False)], []),
        ([*data("c", STOPPED), pod(**DELETING)], []),
        ([*data("c", STOPPED | {HOLD: "{}"}), pod()], []),
        (data("c", {backup.EMPTIED: "then"}, volume_notes=SEEN), [{"seen": False}]),
        (data("c", {backup.EMPTIED: "then"}), []),
        (data(volume_notes=SEEN), []),
        (data(volume_notes={}), []),
        ([*data(volume_notes={}), pod()], [{"node": True}]),
        ([*data(volume_notes={backup.USED_ON: "n1"}), pod()], []),
        ([*data("c", LEFT_OUT, volume_notes={}, csi=CSI), pod()], []),
        ([task("t", phase="Failed", finished=format_time(NOW - DAY - 1))], ["delete"]),
        ([task("t", phase="Failed", finished=format_time(NOW - DAY))], []),
        ([task("t", phase="Running")], []),
    ],
)
def test_housekeeping_removes_only_outdated_annotations_and_old_tasks(objects, actions):
    assert list(map(words, schedule.housekeeping_actions(world(*objects), NOW))) == actions


def waiting(*objects, running=(), blocked=()):
    found = task_queue.schedule_tasks(world(*objects), running, blocked)
    return [(each.metadata.name, why.removeprefix("waiting for ")) for each, why in found]


def test_task_of_an_earlier_leader_goes_first_and_ended_ones_are_ignored():
    tasks = task("a"), task("b", phase="Running"), task("done", phase="Succeeded")
    assert waiting(*tasks) == [("b", ""), ("a", "another task of the PVC")]


def test_task_that_waits_keeps_no_other_task_waiting():
    assert waiting(task("a", "Restore"), task("b"), blocked=["Restore"]) == [
        ("a", "the repository's prune or check"),
        ("b", ""),
    ]


def test_verification_runs_beside_a_backup_of_the_same_pvc():
    assert waiting(task("a"), task("b", "Verify"), running=["a"]) == [("b", "")]


def test_backup_of_everything_takes_no_slot_and_needs_none():
    everything = task("z", claim="")
    backups = [task("a", claim="a"), task("b", claim="b")]
    elsewhere = task("e", namespace="other")
    assert waiting(*backups, everything, running=["z"]) == [("a", ""), ("b", "")]
    assert waiting(*backups, elsewhere, everything, running=["a", "b", "e"]) == [("z", "")]


def test_listings_of_whole_namespaces_take_slots():
    tasks = [task(name, "List", "", name) for name in "abcd"]
    assert [bool(why) for _, why in waiting(*tasks)] == [False, False, False, True]


IN_SET = controlled_by("StatefulSet", "db") | {"labels": {"app": "db"}}
REPLICAS = [*data("c", STOP), pod("p", "c", **IN_SET), *data("d", STOP), pod("q", "d", **IN_SET)]


@pytest.mark.parametrize(
    ("action", "why"), [("Backup", "the backup of another replica"), ("Restore", "")]
)
def test_backups_stop_one_replica_at_a_time(action, why):
    assert waiting(*REPLICAS, task("a"), task("b", action, "d"), running=["a"]) == [("b", why)]


@pytest.mark.parametrize(
    ("objects", "names"),
    [
        ([*data("c", STOP), pod("a"), pod("b", phase="Failed")], ["a"]),
        ([*data(), pod()], []),
        ([*data("c", STOP | LEFT_OUT), pod()], []),
    ],
)
def test_backup_stops_only_running_pods_and_only_on_request(objects, names):
    found = world(*objects)
    assert [
        each.metadata.name for each in replica_turns.pods_to_stop(found, first_claim(found))
    ] == names


SERVING = [*data("c", STOP), pod(**IN_SET)]
DOWN = {backup.STOPPED: "db"}


@pytest.mark.parametrize(
    ("objects", "cause"),
    [
        (SERVING, ""),
        ([*SERVING, *data("d", DOWN)], "the replica with PVC d"),
        ([*SERVING, *data("d", DOWN), pod("q", "d")], ""),
        ([*SERVING, *data("d", {backup.STOPPED: "another"})], ""),
        ([*SERVING, *data("d", DOWN, meta={"namespace": "other"})], ""),
        ([*data("c", STOP | DOWN | {HOLD: "{}"}), pod(**IN_SET)], ""),
        ([*data("c", STOP), pod(ready=False, **IN_SET), *data("d", DOWN)], ""),
        ([*SERVING, budget(2)], ""),
        ([*SERVING, budget(1, healthy=2)], ""),
        ([*SERVING, budget(2, healthy=2)], "PodDisruptionBudget pdb"),
        ([*SERVING, budget(3)], ""),
        ([*SERVING, budget(3, healthy=2)], "PodDisruptionBudget pdb"),
        ([*SERVING, budget(3, healthy=2, namespace="other")], ""),
        ([*SERVING, budget(3, healthy=2, selector=False)], ""),
    ],
)
def test_stop_waits_for_a_stopped_replica_and_for_a_disruption_budget(objects, cause):
    found = world(*objects)
    why = replica_turns.why_stop_must_wait(found, first_claim(found))
    assert why.startswith(cause) if cause else not why


IN_BUDGET = {backup.STOPPED: "pdb"}


@pytest.mark.parametrize(
    ("objects", "is_overruled"),
    [
        ([*SERVING, budget(3)], True),
        ([*SERVING, budget(2)], False),
        ([*data("c", STOP), pod(ready=False, **IN_SET), budget(3)], False),
        ([*SERVING, budget(3), *data("d", IN_BUDGET)], False),
        ([*SERVING, budget(3), *data("d", IN_BUDGET), pod("q", "d")], True),
        ([*SERVING, budget(3), *data("d")], True),
    ],
)
def test_budget_is_overruled_only_if_it_could_never_allow_the_stop(objects, is_overruled):
    found = world(*objects)
    assert bool(replica_turns.overruled_budgets(found, first_claim(found))) == is_overruled


def test_budget_of_other_pods_does_not_make_replicas():
    found = world(*SERVING, budget(2, namespace="other"))
    assert replica_turns.replica_groups(found, first_claim(found)) == {"db"}


def test_backup_that_overrules_a_budget_is_the_last_of_its_namespace():
    tasks = task("a"), task("b", claim="d")
    assert [name for name, _ in waiting(*SERVING, budget(3), *data("d"), *tasks)] == ["b", "a"]
