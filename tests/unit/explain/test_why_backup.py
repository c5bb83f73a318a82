"""`wherry why` names a claim without a recent backup, and the backup of a lost node's claim."""

import pytest

from support import ROOT
from support.controllers import why_objects as o
from support.controllers.why_questions import made
from wherry.api import local_path
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.kinds import POD
from wherry.api.objects.storage import BIND_COMPLETED, PROVISIONED_BY
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.explain.answer import walk_answers
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.problem_scan import run_survey

ON = made("ClusterRoleBinding", "wherry:backup") | {"apiVersion": "rbac.authorization.k8s.io/v1"}
NOW = o.reader().now
MANUAL = ROOT / "docs/backup.md"


def claim(hours_ago: float | None, problem: str = "") -> list[dict]:
    one = o.stored(made("PersistentVolumeClaim", "uploads", {"volumeName": "pv"}))
    notes = {BIND_COMPLETED: "yes", backup.UID: one["metadata"]["uid"], backup.PROBLEM: problem}
    if hours_ago is not None:
        notes[backup.LAST] = format_time(NOW - hours_ago * 3600)
    one["metadata"]["annotations"] = notes
    volume = made("PersistentVolume", "pv")
    volume["metadata"]["annotations"] = {
        PROVISIONED_BY: local_path.PROVISIONER,
        local_path.OWNER: "a",
    }
    return [one | {"status": {"phase": "Bound"}}, volume]


@pytest.mark.parametrize(
    ("objects", "forbidden", "reasons"),
    [
        ([*claim(3), ON, o.node("a")], (), set()),
        ([*claim(50), ON, o.node("a")], (), {"NoRecentBackup"}),
        ([*claim(50), o.node("a")], (), set()),
        (claim(50), ("ClusterRoleBinding", "PersistentVolume", "Node"), {"NoRecentBackup"}),
        ([*claim(3), ON, o.node("a", "Unknown")], (), {"BackupAvailable"}),
    ],
)
def test_pvc_backup_state_yields_the_expected_reasons(objects, forbidden, reasons):
    reader = o.reader(*objects, forbidden=forbidden)
    assert {
        each.reason
        for each in walk_answers(explain_with_evidence(CLAIM, "uploads", "shop", reader))
    } - {"Bound"} == reasons


def test_missing_backup_is_listed_as_a_problem_and_matches_the_manual():
    reader = o.reader(*claim(None, "node node-2 is not Ready"), ON, o.node("a"))
    assert [each.answer.reason for each in run_survey(reader, "shop").problems] == [
        "NoRecentBackup"
    ]
    said = format_text(explain_with_evidence(CLAIM, "uploads", "shop", reader))
    assert said.replace("shop", "photos") in MANUAL.read_text()


@pytest.mark.parametrize(
    ("key", "said"),
    [
        (backup.VERIFY_PROBLEM, ("broken", "VerificationFailed")),
        (backup.REFILLED, ("broken", "VolumeRefilled")),
        (backup.EMPTIED, ("broken", "VolumeEmptied")),
    ],
)
def test_backup_problem_state_and_reason_follow_the_pvc_annotation(key, said):
    one, volume = claim(3)
    one["metadata"]["annotations"][key] = "x"
    found = run_survey(o.reader(one, volume, ON, o.node("a")), "").problems
    assert [(each.answer.state, each.answer.reason) for each in found] == [said]


@pytest.mark.parametrize(
    ("path", "mount", "notes", "is_on", "is_named"),
    [
        ("/srv/blog", {}, {}, True, True),
        ("/srv/blog", {}, {}, False, False),
        ("/srv/blog", {"readOnly": True}, {}, True, False),
        ("/srv/blog", {}, {backup.INCLUDE: "false"}, True, False),
        ("/var/log/pods", {}, {}, True, False),
    ],
)
def test_written_host_path_is_named_while_backups_are_on(path, mount, notes, is_on, is_named):
    pod = o.running("blog", "10.0.0.1", "a", volumes=[{"name": "v", "hostPath": {"path": path}}])
    pod["metadata"]["annotations"] = notes
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "v", "mountPath": "/v", **mount}]
    reader = o.reader(pod, o.node("a"), *([ON] if is_on else []))
    said = format_text(explain_with_evidence(POD, "blog", "shop", reader))
    assert (f"hostPath {path}, which is in no backup" in " ".join(said.split())) == is_named
