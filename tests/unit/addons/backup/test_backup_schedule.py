"""Which tasks the controller makes and starts, and what it says about a claim."""

import dataclasses
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from wherry.addons.backup import periodic_jobs, schedule, task_queue
from wherry.addons.backup.restore import choose_node
from wherry.addons.backup.views import COMMAND, BackupClusterView, TaskError, pods_by_claim
from wherry.api import local_path
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import (
    BIND_COMPLETED,
    PROVISIONED_BY,
    PersistentVolume,
    PersistentVolumeClaim,
)
from wherry.api.times import format_time, parse_time
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BackupTask
from wherry.control.framework import Create, Delete, Patch

Json = dict[str, Any]
NIGHT = parse_time("2026-12-27T03:00:00Z")
HOUR = 3600
CSI = {"csi": {"driver": "disks.example.com"}}


def saved(hours_ago: float) -> Json:
    return {backup.LAST: format_time(NIGHT - hours_ago * HOUR)}


def node(name: str, ready: str = "True", notes: Json | None = None, **spec: Any) -> Node:
    meta = {"name": name, "annotations": {local_path.DIRECTORY: "/s", **(notes or {})}}
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return msgspec.convert({"metadata": meta, "spec": spec, "status": status}, Node)


def task(
    name: str, action: str = "Backup", claim: str = "db", namespace: str = "ns", **status: str
) -> BackupTask:
    meta = {"namespace": namespace, "name": name, "uid": name}
    body = {"metadata": meta, "spec": {"action": action, "claim": claim}, "status": status}
    return msgspec.convert(body, BackupTask)


def pod(on: str, phase: str = "Running", notes: Json | None = None) -> Pod:
    spec = {"nodeName": on, "volumes": [{"persistentVolumeClaim": {"claimName": "db"}}]}
    meta = {"namespace": "ns", "name": on, "annotations": notes or {}}
    return msgspec.convert({"metadata": meta, "spec": spec, "status": {"phase": phase}}, Pod)


def world(
    notes: Json | None = None,
    source: Json | None = None,
    *others: Any,
    age_h: float = 100,
    **meta: Any,
) -> BackupClusterView:
    """One claim, `ns/db`, by default with a local-path volume on n1."""
    meta |= {"namespace": "ns", "name": "db", "uid": "u"}
    meta["creationTimestamp"] = format_time(NIGHT - age_h * HOUR)
    meta["annotations"] = {BIND_COMPLETED: "yes", backup.UID: "u", **(notes or {})}
    claim = msgspec.convert({"metadata": meta, "spec": {"volumeName": "pv"}}, PersistentVolumeClaim)
    owned = {} if source else {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
    spec = {"claimRef": meta, **(source or {"local": {"path": "/s/pv"}})}
    volume = {"metadata": {"name": "pv", "annotations": owned}, "spec": spec}
    return BackupClusterView(
        {"ns/db": claim},
        {"pv": msgspec.convert(volume, PersistentVolume)},
        {each.metadata.key: each for each in others if isinstance(each, Node)},
        {"ns/db": [each for each in others if isinstance(each, Pod)]},
        {each.metadata.key: each for each in others if isinstance(each, BackupTask)},
    )


def made(of: BackupClusterView, now: float = NIGHT) -> list[str]:
    return [each.body["metadata"]["name"] for each in schedule.nightly_backup_tasks(of, NIGHT, now)]


def startable(of: BackupClusterView, running: Any, blocked: Any) -> list[BackupTask]:
    return [one for one, why in task_queue.schedule_tasks(of, running, blocked) if not why]


def changes(of: BackupClusterView) -> Json:
    patches = schedule.housekeeping_actions(of, NIGHT)
    return {k: v for each in patches for k, v in each.body["metadata"]["annotations"].items()}


@pytest.mark.parametrize(
    ("of", "due"),
    [
        (world(), True),
        (world(saved(1)), True),
        (world(saved(0)), False),
        (world(saved(-500)), True),
        (world({backup.LAST: "yesterday"}), True),
        (world(saved(0) | {backup.UID: "of a copied manifest"}), True),
        (world(age_h=0), False),
        (world({backup.INCLUDE: "False\r\n"}), False),
        (world({backup.INCLUDE: "perhaps"}), True),
        (world({backup.INCLUDE: "false"}, None, pod("n1", notes={COMMAND: "dump"})), True),
        (world(None, CSI), False),
        (world(None, CSI, pod("n1", notes={COMMAND: "dump"})), True),
        (world(None, {"hostPath": {"path": "/p", "type": "DirectoryOrCreate"}}), True),
        (world(None, {"hostPath": {"path": "/p", "type": "Socket"}}), False),
        (world(None, {"local": {"path": "/dev/b"}, "volumeMode": "Block"}), False),
        (world(ownerReferences=[{"kind": "Pod", "controller": True}]), False),
    ],
)
def test_nightly_backup_task_is_created_only_for_due_pvcs(of: BackupClusterView, due: bool) -> None:
    assert bool(made(of)) == due


def test_retry_backoff_is_derived_from_earlier_failed_tasks() -> None:
    tries: list[BackupTask] = []
    for pause_s in (60, 240, 960, 3840, 14400, 14400):
        (name,) = made(world(None, None, *tries), NIGHT + 20_000)
        assert made(world(None, None, *tries, task(name, phase="Running")), NIGHT + 20_000) == []
        tries.append(task(name, phase="Failed", finished=format_time(NIGHT)))
        assert made(world(None, None, *tries), NIGHT + pause_s - 1) == []
        assert made(world(None, None, *tries), NIGHT + pause_s)
    old = schedule.housekeeping_actions(world(None, None, *tries), NIGHT + 25 * HOUR)
    assert [type(each) for each in old] == [Delete] * 6


def test_startable_tasks_respect_running_tasks_and_concurrency_limits() -> None:
    def started(*tasks: BackupTask, running: str = "", blocked: tuple[str, ...] = ()) -> str:
        chosen = startable(world(None, None, *tasks), set(running), blocked)
        return "".join(each.metadata.name for each in chosen)

    three = [task(name, claim=name) for name in "abc"]
    assert (started(*three), started(*three, running="c")) == ("ab", "a")
    assert started(task("0", claim=""), *three) == "0ab", "it would wait for its own tasks"
    assert started(task("a"), task("b", "Restore"), task("c", "List")) == "bc"
    assert started(task("a"), task("b", "Restore"), running="a") == ""
    assert started(*three, task("d", "Restore"), blocked=periodic_jobs.BLOCKS["check"]) == "d"
    assert started(task("a", phase="Failed")) == ""
    lists = [task(name, "List", claim=name) for name in "ab"]
    assert started(task("0", "List", claim=""), *lists) == "0a"


def test_the_restores_of_a_claim_run_in_the_order_of_their_creation() -> None:
    def restore(name: str, at: float) -> BackupTask:
        made = task(name, "Restore")
        return replace(made, metadata=replace(made.metadata, creation_timestamp=format_time(at)))

    of = world(None, None, restore("a", NIGHT + 1), restore("b", NIGHT))
    assert [each.metadata.name for each in startable(of, (), ())] == ["b"]


def test_only_a_volumes_own_node_can_trigger_its_automatic_restore() -> None:
    def answer(name: str, uid: str = "u") -> Any:
        asking = node(name, notes={backup.MISSING + "pv": uid})
        *_, action = schedule.restore_lost_volumes(world(None, None, asking), NIGHT)
        return action.body["spec"] if isinstance(action, Create) else action.body["metadata"]

    assert answer("n1") == {
        "action": "Restore",
        "claim": "db",
        "node": "n1",
        "ifMissing": True,
    }
    dropped = {"annotations": {backup.MISSING + "pv": None}}
    assert answer("n2") == answer("n1", "an earlier claim") == dropped


def test_pvc_without_backup_support_is_flagged_until_it_is_excluded() -> None:
    said = changes(world(None, CSI))
    assert "of the CSI driver disks.example.com" in said[backup.UNCOVERED]
    assert "not backed up" in backup.backup_warning(
        world(said, CSI, age_h=0).claims["ns/db"], NIGHT
    )
    assert changes(world(said, CSI)) == {}
    assert changes(world(said | {backup.INCLUDE: "false"}, CSI)) == {backup.UNCOVERED: None}
    assert changes(world({backup.PROBLEM: "restic has failed"})) == {}


def test_a_copied_manifest_inherits_no_backup() -> None:
    copied = world(saved(1) | {backup.UID: "another"})
    assert backup.backup_warning(copied.claims["ns/db"], NIGHT) == "has no backup"
    assert changes(copied)[backup.LAST] is None


@pytest.mark.parametrize(
    ("of", "said"),
    [
        (world(saved(35)), ""),
        (world(saved(48)), "has had no complete backup since 2026-12-25T03:00:00Z"),
        (world(age_h=35), ""),
        (world({backup.PROBLEM: "no space"}, age_h=1), "has no backup: no space"),
        (world({backup.INCLUDE: "false"}), ""),
    ],
)
def test_backup_concern_message_follows_from_pvc_state(of: BackupClusterView, said: str) -> None:
    assert backup.backup_warning(of.claims["ns/db"], NIGHT) == said


def test_a_host_path_is_saved_where_its_pod_has_run() -> None:
    source = {"hostPath": {"path": "/p"}}
    nodes = (node("n1"), node("n2"))
    assert changes(world(None, source, *nodes, pod("n1", "Pending"))) == {}
    assert changes(world(None, source, *nodes, pod("n2", "Succeeded"))) == {backup.USED_ON: "n2"}


def test_restore_node_is_chosen_from_volume_and_node_state() -> None:
    def chosen(*nodes: Node, asked: str = "") -> str:
        of = world(None, None, *nodes)
        return choose_node(of, of.volumes["pv"], asked)

    out_of_service = [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]
    assert chosen(node("n0"), node("n1")) == "n1"
    assert chosen(node("n0", unschedulable=True), node("n1", "Unknown"), node("n2")) == "n2"
    assert chosen(node("n1", taints=out_of_service), node("n2")) == "n2"
    with pytest.raises(TaskError, match=r"node n1 is not Ready.*those that are: n2"):
        chosen(node("n1", "Unknown"), node("n2"), asked="n1")


def test_repository_jobs_become_due_after_the_pvc_backups() -> None:
    def due(hours_ago: float, of: BackupClusterView, *, busy: bool = False) -> list[str]:
        state = dict.fromkeys(periodic_jobs.JOBS, format_time(NIGHT - hours_ago * HOUR))
        return list(periodic_jobs.due_jobs(of, state, NIGHT, NIGHT + 2 * HOUR, busy=busy))

    assert due(-1, world(saved(0))) == []
    assert due(-1, world(saved(-1.5))) == ["archive"]
    assert (due(20, world()), due(20, world(), busy=True)) == (["archive", "prune"], [])
    assert due(7 * 24, world()) == ["archive", "prune", "check"]
    assert due(30, world(), busy=True) == ["archive"], "a first backup may take days"


def test_schedule_and_retention_settings_are_parsed() -> None:
    read = schedule.parse_settings({"time": b"\xef\xbb\xbf4:30\r\n", "keep-weekly": b"0"})
    assert format_time(read.last_nightly_time(NIGHT)) == "2026-12-26T04:30:00Z"
    assert (read.retention.daily, read.retention.weekly) == (7, 0)
    for key, value in (("time", b"24:00"), ("keep-daily", b"-1"), ("keep-monthly", b"")):
        with pytest.raises(TaskError, match=f"{key} in the Secret"):
            schedule.parse_settings({key: value})


def test_one_namespace_cannot_take_all_task_slots_and_waiting_tasks_say_why() -> None:
    def waiting(*tasks: BackupTask, running: str) -> dict[str, str]:
        found = task_queue.schedule_tasks(world(None, None, *tasks), set(running), ())
        return {one.metadata.name: why for one, why in found}

    greedy = [task(name, claim=name, namespace="greedy") for name in "abcd"]
    said = waiting(*greedy, task("x"), running="ab")
    assert said["x"] == ""
    assert "a namespace runs 2 Backup task(s) at a time" in said["c"]
    second = [task(name, claim=name, namespace="second") for name in "efg"]
    said = waiting(*greedy, *second, task("x"), running="ae")
    assert [name for name, why in said.items() if not why] == ["x"], "before the older ones"
    assert "the cluster runs 3 Backup tasks" in said["b"]


def claims(*names: str, notes: Json, pods: tuple[str, ...] = (), **more: Any) -> BackupClusterView:
    """Claims with local-path volumes on n1, which have backups; each of `pods` names some."""
    of = world(notes)
    claim = of.claims["ns/db"]
    volume = of.volumes["pv"]
    found = {}
    volumes = {}
    for name in names:
        meta = replace(claim.metadata, name=name)
        found[meta.key] = replace(claim, metadata=meta, spec=replace(claim.spec, volume_name=name))
        its = {**volume.metadata.annotations, backup.SAVED: "u"}
        spec = replace(volume.spec, claim_ref=replace(volume.spec.claim_ref, name=name))
        meta = replace(volume.metadata, name=name, annotations=its)
        volumes[name] = replace(volume, metadata=meta, spec=spec)
    mounts = ([{"persistentVolumeClaim": {"claimName": name}} for name in one] for one in pods)
    users = ({"metadata": {"namespace": "ns"}, "spec": {"volumes": each}} for each in mounts)
    by_claim = pods_by_claim(msgspec.convert(each, Pod) for each in users)
    return dataclasses.replace(of, claims=found, volumes=volumes, users=by_claim, **more)


STOP = {backup.STOP: "true"}


def test_pvcs_of_one_pod_share_one_backup_task() -> None:
    def nightly(of: BackupClusterView) -> str:
        return "".join(
            each.body["spec"]["claim"] for each in schedule.nightly_backup_tasks(of, NIGHT, NIGHT)
        )

    of = claims(*"abcd", notes=STOP, pods=("ab", "bc", "d"))
    assert (of.companion_claims(of.claims["ns/a"]), nightly(of)) == (["b", "c"], "ad")
    assert nightly(claims(*"ab", notes={}, pods=("ab",))) == "a"
    assert nightly(claims(*"ab", notes={backup.STOP: "false"}, pods=("ab",))) == "ab"
    assert changes(claims(*"ab", notes=STOP, pods=("ab",))) == {backup.SET: "a"}
    assert nightly(claims(*"ab", notes=STOP | {backup.SET: "a,b"})) == "a", "between two pods"
    both = {name: task(name, claim=name) for name in "ac"}
    assert len(startable(dataclasses.replace(of, tasks=both), (), ())) == 1


def test_pvc_without_a_pod_leaves_the_set_of_one_that_has_gone_to_another_pod() -> None:
    for pods, companions in (((), ["b"]), (("b",), [])):
        of = claims(*"ab", notes={backup.SET: "a,b"}, pods=pods)
        assert of.companion_claims(of.claims["ns/a"]) == companions


def refilled(of: BackupClusterView, *missing: str) -> tuple[list[str], list[str]]:
    """Return the claims that get a restore, and the annotations that claims get."""
    asking = node("n1", notes={backup.MISSING + name: "u" for name in missing})
    actions = list(
        schedule.restore_lost_volumes(dataclasses.replace(of, nodes={"n1": asking}), NIGHT)
    )
    patches = (each for each in actions if isinstance(each, Patch) and each.namespace)
    return (
        [each.body["spec"]["claim"] for each in actions if isinstance(each, Create)],
        [key for each in patches for key in each.body["metadata"]["annotations"]],
    )


def test_automatic_restore_warns_and_skips_partial_sets_and_dumps() -> None:
    assert refilled(claims("a", notes={}), "a") == (["a"], [backup.REFILLED])
    pair = claims(*"ab", notes=STOP, pods=("ab",))
    assert refilled(pair, "a") == ([], [])
    assert refilled(pair, "a", "b")[0] == ["a", "b"]
    assert refilled(claims("a", notes={backup.COPY: "dump"}), "a") == ([], [backup.EMPTIED])


@pytest.mark.parametrize(
    ("notes", "reasons"),
    [
        ({}, []),
        ({backup.REFILLED: "then"}, ["VolumeRefilled"]),
        ({backup.EMPTIED: "then"}, ["VolumeEmptied"]),
        ({backup.VERIFY_PROBLEM: "a flipped byte"}, ["VerificationFailed"]),
        ({backup.DATABASE: "SQLite"}, ["LiveDatabaseCopy"]),
        ({backup.DATABASE: "SQLite", backup.STOP: "true"}, []),
        ({backup.DATABASE: "SQLite", backup.STOP: "False\r\n"}, []),
        ({backup.DATABASE: "SQLite", backup.STOP: "yes"}, ["LiveDatabaseCopy"]),
        (saved(-500), ["NoRecentBackup"]),
        (saved(50) | {backup.INCLUDE: "false", backup.COPY: "dump"}, ["NoRecentBackup"]),
    ],
)
def test_backup_findings_follow_from_pvc_annotations(notes: Json, reasons: list[str]) -> None:
    claim = world(saved(1) | notes).claims["ns/db"]
    assert [each.reason for each in backup.findings(claim, NIGHT)] == reasons


def test_a_dump_ends_the_warning_of_a_live_database() -> None:
    notes = {backup.DATABASE: "PostgreSQL"}
    assert changes(world(notes, None, pod("n1"))) == {}
    assert changes(world(notes, None, pod("n1", notes={COMMAND: "x"}))) == {backup.DATABASE: None}


def test_each_claim_is_verified_in_turn_about_monthly() -> None:
    names = [f"c{number}" for number in range(45)]
    of = claims(*names, notes=saved(1))
    turns = {name: [] for name in names}
    for key, claim in of.claims.items():
        notes = {**claim.metadata.annotations, backup.UID: key}
        of.claims[key] = replace(
            claim, metadata=replace(claim.metadata, uid=key, annotations=notes)
        )
        volume = of.volumes[claim.metadata.name]
        spec = replace(volume.spec, claim_ref=replace(volume.spec.claim_ref, uid=key))
        of.volumes[claim.metadata.name] = replace(volume, spec=spec)
    for day in range(90):
        night = NIGHT + day * 24 * HOUR
        tasks = {}
        while due := [
            *schedule.verification_tasks(dataclasses.replace(of, tasks=tasks), night, night + HOUR)
        ]:
            name = due[0].body["spec"]["claim"]
            tasks[f"ns/{due[0].body['metadata']['name']}"] = task(name)
            of.claims[f"ns/{name}"].metadata.annotations[backup.VERIFIED] = format_time(
                night + HOUR
            )
            turns[name].append(day)
        assert len(tasks) <= 2
    assert {(len(days), days[1] - days[0]) for days in turns.values()} == {(3, 30)}


def test_verification_is_off_unless_the_setting_enables_it() -> None:
    assert not schedule.parse_settings({}).verify
    assert schedule.parse_settings({"verify": b"true\r\n"}).verify


def test_failed_job_backoff_survives_a_leader_change() -> None:
    state = periodic_jobs.record_job_outcome("archive", {}, "no space", NIGHT, NIGHT)
    state = periodic_jobs.record_job_outcome("archive", state, "no space", NIGHT, NIGHT)
    assert periodic_jobs.due_jobs(world(), state, NIGHT, NIGHT + 239, busy=True) == []
    assert periodic_jobs.due_jobs(world(), state, NIGHT, NIGHT + 240, busy=True) == ["archive"]
