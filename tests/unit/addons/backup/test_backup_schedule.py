"""Which tasks the controller makes and starts, and what it says about a claim."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from wherry.addons.backup import jobs, schedule
from wherry.addons.backup.restore import choose_node
from wherry.addons.backup.views import COMMAND, TaskError, World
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
from wherry.control.framework import Create, Delete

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


def task(name: str, action: str = "Backup", claim: str = "db", **status: str) -> BackupTask:
    meta = {"namespace": "ns", "name": name, "uid": name}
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
) -> World:
    """One claim, `ns/db`, by default with a local-path volume on n1."""
    meta |= {"namespace": "ns", "name": "db", "uid": "u"}
    meta["creationTimestamp"] = format_time(NIGHT - age_h * HOUR)
    meta["annotations"] = {BIND_COMPLETED: "yes", backup.UID: "u", **(notes or {})}
    claim = msgspec.convert({"metadata": meta, "spec": {"volumeName": "pv"}}, PersistentVolumeClaim)
    owned = {} if source else {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
    spec = {"claimRef": meta, **(source or {"local": {"path": "/s/pv"}})}
    volume = {"metadata": {"name": "pv", "annotations": owned}, "spec": spec}
    return World(
        {"ns/db": claim},
        {"pv": msgspec.convert(volume, PersistentVolume)},
        {each.metadata.key: each for each in others if isinstance(each, Node)},
        {"ns/db": [each for each in others if isinstance(each, Pod)]},
        {each.metadata.key: each for each in others if isinstance(each, BackupTask)},
    )


def made(of: World, now: float = NIGHT) -> list[str]:
    return [each.body["metadata"]["name"] for each in schedule.nightly(of, NIGHT, now)]


def changes(of: World) -> Json:
    patches = schedule.upkeep(of, NIGHT)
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
def test_which_claims_are_due(of: World, due: bool) -> None:
    assert bool(made(of)) == due


def test_the_back_off_is_in_the_tasks() -> None:
    tries: list[BackupTask] = []
    for pause_s in (60, 240, 960, 3840, 14400, 14400):
        (name,) = made(world(None, None, *tries), NIGHT + 20_000)
        assert made(world(None, None, *tries, task(name, phase="Running")), NIGHT + 20_000) == []
        tries.append(task(name, phase="Failed", finished=format_time(NIGHT)))
        assert made(world(None, None, *tries), NIGHT + pause_s - 1) == []
        assert made(world(None, None, *tries), NIGHT + pause_s)
    old = schedule.upkeep(world(None, None, *tries), NIGHT + 25 * HOUR)
    assert [type(each) for each in old] == [Delete] * 6


def test_what_starts() -> None:
    def started(*tasks: BackupTask, running: str = "", blocked: tuple[str, ...] = ()) -> str:
        chosen = schedule.startable(world(None, None, *tasks), set(running), blocked)
        return "".join(each.metadata.name for each in chosen)

    three = [task(name, claim=name) for name in "abc"]
    assert (started(*three), started(*three, running="c")) == ("ab", "a")
    assert started(task("0", claim=""), *three) == "0ab", "it would wait for its own tasks"
    assert started(task("a"), task("b", "Restore"), task("c", "List")) == "bc"
    assert started(task("a"), task("b", "Restore"), running="a") == ""
    assert started(*three, task("d", "Restore"), blocked=jobs.BLOCKS["check"]) == "d"
    assert started(task("a", phase="Failed")) == ""
    lists = [task(name, "List", claim=name) for name in "ab"]
    assert started(task("0", "List", claim=""), *lists) == "0a"


def test_the_restores_of_a_claim_run_in_the_order_of_their_creation() -> None:
    def restore(name: str, at: float) -> BackupTask:
        made = task(name, "Restore")
        return replace(made, metadata=replace(made.metadata, creation_timestamp=format_time(at)))

    of = world(None, None, restore("a", NIGHT + 1), restore("b", NIGHT))
    assert [each.metadata.name for each in schedule.startable(of, (), ())] == ["b"]


def test_only_a_volumes_own_node_gets_it_refilled() -> None:
    def answer(name: str, uid: str = "u") -> Any:
        asking = node(name, notes={backup.MISSING + "pv": uid})
        (action,) = schedule.refills(world(None, None, asking), NIGHT)
        return action.body["spec"] if isinstance(action, Create) else action.body["metadata"]

    assert answer("n1") == {"action": "Restore", "claim": "db", "node": "n1", "ifMissing": True}
    dropped = {"annotations": {backup.MISSING + "pv": None}}
    assert answer("n2") == answer("n1", "an earlier claim") == dropped


def test_a_claim_that_is_not_covered_is_named_until_it_is_left_out() -> None:
    said = changes(world(None, CSI))
    assert "of the CSI driver disks.example.com" in said[backup.PROBLEM]
    assert "not covered" in backup.concern(world(said, CSI, age_h=0).claims["ns/db"], NIGHT)
    assert changes(world(said, CSI)) == {}
    assert changes(world(said | {backup.INCLUDE: "false"}, CSI)) == {backup.PROBLEM: None}
    assert changes(world({backup.PROBLEM: "restic has failed"})) == {}


def test_a_copied_manifest_inherits_no_backup() -> None:
    copied = world(saved(1) | {backup.UID: "another"})
    assert backup.concern(copied.claims["ns/db"], NIGHT) == "has no backup"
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
def test_what_status_says(of: World, said: str) -> None:
    assert backup.concern(of.claims["ns/db"], NIGHT) == said


def test_a_host_path_is_saved_where_its_pod_has_run() -> None:
    source, nodes = {"hostPath": {"path": "/p"}}, (node("n1"), node("n2"))
    assert changes(world(None, source, *nodes, pod("n1", "Pending"))) == {}
    assert changes(world(None, source, *nodes, pod("n2", "Succeeded"))) == {backup.USED_ON: "n2"}


def test_where_a_restore_goes() -> None:
    def chosen(*nodes: Node, asked: str = "") -> str:
        of = world(None, None, *nodes)
        return choose_node(of, of.volumes["pv"], asked)

    out_of_service = [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]
    assert chosen(node("n0"), node("n1")) == "n1"
    assert chosen(node("n0", unschedulable=True), node("n1", "Unknown"), node("n2")) == "n2"
    assert chosen(node("n1", taints=out_of_service), node("n2")) == "n2"
    with pytest.raises(TaskError, match=r"node n1 is not Ready.*those that are: n2"):
        chosen(node("n1", "Unknown"), node("n2"), asked="n1")


def test_the_jobs_follow_the_claims() -> None:
    def due(hours_ago: float, of: World, *, busy: bool = False) -> list[str]:
        state = dict.fromkeys(jobs.JOBS, format_time(NIGHT - hours_ago * HOUR))
        return list(jobs.due(of, state, NIGHT, NIGHT + 2 * HOUR, busy=busy))

    assert due(-1, world(saved(0))) == []
    assert due(-1, world(saved(-1.5))) == ["archive"]
    assert (due(20, world()), due(20, world(), busy=True)) == (["archive", "prune"], [])
    assert due(7 * 24, world()) == ["archive", "prune", "check"]
    assert due(30, world(), busy=True) == ["archive"], "a first backup may take days"


def test_settings() -> None:
    read = schedule.parse_settings({"time": b"\xef\xbb\xbf4:30\r\n", "keep-weekly": b"0"})
    assert format_time(read.night(NIGHT)) == "2026-12-26T04:30:00Z"
    assert (read.retention.daily, read.retention.weekly) == (7, 0)
    for key, value in (("time", b"24:00"), ("keep-daily", b"-1"), ("keep-monthly", b"")):
        with pytest.raises(TaskError, match=f"{key} in the Secret"):
            schedule.parse_settings({key: value})
