"""The text of an undo's plan, and its YAML. Neither shows the values of a Secret."""

import re

import pytest

from support.objects.undo import (
    CONFIG,
    DB,
    DELETION,
    PVC,
    SECRET,
    SHOP,
    THEN,
    change,
    kept_files,
    obj,
    pvc,
    ref,
    state,
    volume,
)
from wherry.api import kinds as k
from wherry.undo import report
from wherry.undo.gitops import Deployer
from wherry.undo.pvc_data_source import BackupSource, LostData, RetainedVolume
from wherry.undo.risky_steps import Consent, Risk
from wherry.undo.state_plan_types import OtherCopy, UndoPlan, UndoStep
from wherry.undo.user_written_fields import CERTIFICATE_NAME

OLD = obj(CONFIG, data={"a": "old"})
NEW = obj(CONFIG, version="7", data={"a": "new"})
EDIT = change("MODIFIED", fields=("data",))
COPY = OtherCopy(PVC, "u1", THEN, RetainedVolume(volume(name="v")), "COMMAND")


def step(of=CONFIG, verb="create", desired=OLD, **more):
    return UndoStep(ref=of, verb=verb, desired=desired, **more)


def update(**more):
    return step(verb="update", **{"actual": NEW} | more)


def without_local_time(text):
    return re.sub(r"2027-\S+\.000[+-]\d\d:\d\d", "TIME", text)


def printed(plan):
    return without_local_time("\n".join(report.format_plan(plan)))


@pytest.mark.parametrize(
    ("cause", "expected"),
    [
        (None, "configmap/settings goes back to 2027-01-15T08:00:00.000000Z, 10 min ago."),
        (DELETION, "configmap/settings was deleted 10 min ago (TIME) by alice."),
        (EDIT, "configmap/settings was changed 10 min ago (TIME) by alice."),
    ],
)
def test_plan_begins_with_what_is_taken_back(cause, expected):
    assert printed(UndoPlan(state(CONFIG, cause=cause))) == expected


def test_plan_groups_steps_by_consent_and_names_what_it_leaves():
    creations = [step(ref(k.CONFIG_MAP, name)) for name in "ab"]
    plan = UndoPlan(
        state(cause=DELETION, burst=[DELETION, change("DELETED", 1, SECRET)]),
        steps=[
            step(DB, risk=Risk(Consent.DELETE_VOLUMES, "it scales down")),
            *creations,
            step(PVC, "refill", pvc(), actual=pvc(size="2Gi"), data=kept_files(None)),
        ],
        missing={SECRET: "no values", CONFIG: "terminating", PVC: "terminating"},
        skipped={DB: "it was created again"},
        newer=[ref(k.POD)],
        other_copies=[COPY],
        risk=Risk(Consent.ACCESS, "the namespace is new"),
    )
    assert printed(plan).splitlines()[1:] == [
        "",
        "  create configmap/a",
        "  create configmap/b",
        "  refill persistentvolumeclaim/data",
        "      with the files that node node-1 keeps",
        "",
        "Access is restored, or a protection is removed. Only with --allow access:",
        "  all steps: the namespace is new",
        "",
        "A controller then deletes volumes. Only with --allow delete-volumes:",
        "  create cluster/db",
        "      it scales down",
        "",
        "Cannot be restored:",
        "  secret/login: no values",
        "  configmap/settings, persistentvolumeclaim/data: terminating",
        "",
        "Left alone:",
        "  cluster/db: it was created again",
        "",
        "Created since, and kept, unless a step above deletes them:",
        "  pod/a",
        "",
        "Deleted data that this undo does not bring back:",
        "  persistentvolumeclaim/data, deleted at 2027-01-15T08:00:00Z, has its data in its "
        "retained volume v: COMMAND",
        "",
        "alice deleted 2 object(s) in it from TIME on. To bring back those: "
        "wherry undo namespace/shop --to 2027-01-15T07:59:59.999999Z",
    ]


def test_newer_objects_are_promised_to_stay_if_no_step_deletes_volumes():
    assert "Created since, and kept:" in printed(UndoPlan(state(), newer=[DB]))


@pytest.mark.parametrize(
    ("steps", "has_diff"),
    [
        ([step()] * 3, True),
        ([step()] * 4, False),
        ([update()] * 4, True),
        ([update(restarts_pods=True)] * 4, False),
    ],
)
def test_long_plan_shows_the_diffs_only_of_updates(steps, has_diff):
    assert ("a: old" in printed(UndoPlan(state(), steps))) == has_diff


def test_changes_that_were_passed_over_are_summed_up_by_author():
    changes = [EDIT, change("MODIFIED", 1, user="bob"), change("MODIFIED", 2, fields=("spec",))]
    assert printed(UndoPlan(state(passed_over=changes))).splitlines()[1:] == [
        "Passed over, as the work of a controller: alice changed data, spec 2 times, last at TIME.",
        "Passed over, as the work of a controller: bob changed it at TIME.",
    ]


@pytest.mark.parametrize(("actual", "warns"), [({}, True), ({CONFIG: NEW}, False)])
def test_prune_is_mentioned_while_the_target_is_missing(actual, warns):
    situation = state(CONFIG, actual=actual, pruned_by=Deployer("Flux", "Kustomization", "apps"))
    assert ("Revert the commit" in printed(UndoPlan(situation))) == warns


@pytest.mark.parametrize(
    ("cause", "copies", "expected"),
    [
        (None, [], "Nothing to do."),
        (DELETION, [], "Nothing to do."),
        (
            EDIT,
            [],
            "Nothing to do. For an earlier change, give --to a time from "
            "'wherry history configmap/settings -n shop'.",
        ),
        (
            None,
            [COPY],
            "Nothing was changed. The data of deleted PVCs returns with the commands above.",
        ),
    ],
)
def test_empty_plan_says_where_else_to_look(cause, copies, expected):
    plan = UndoPlan(state(CONFIG, cause=cause), other_copies=copies)
    assert report.describe_empty_plan(plan) == expected


def test_empty_plan_names_later_deletions_unless_a_time_is_given():
    def text(cause):
        return report.describe_empty_plan(UndoPlan(state(cause=cause, later_burst=[DELETION])))

    assert text(DELETION).startswith(
        "Nothing was changed. After namespace/shop had come back, alice deleted 1 object(s)"
    )
    assert text(None) == "Nothing to do."


def test_burst_that_begins_with_an_edit_counts_only_the_operators_deletions():
    burst = [change("MODIFIED", 0, DB), change("DELETED", 1, PVC, user="db-operator")]
    hint = report.deletion_burst_hint(SHOP, burst)
    assert hint.startswith("alice and an operator deleted 1 object(s)")


def test_secrets_that_were_deleted_at_about_the_same_time_are_named_with_their_commands():
    assert printed(UndoPlan(state(DB, nearby_secrets={SECRET: "COMMAND"}))).splitlines()[2:] == [
        "Deleted at about the same time, and not brought back:",
        "  secret/login: COMMAND",
    ]


@pytest.mark.parametrize(
    ("of", "target", "name"),
    [
        (CONFIG, DB, "configmap/settings"),
        (CONFIG, SHOP, "configmap/settings"),
        (CONFIG, ref(k.CUSTOM_RESOURCE_DEFINITION), "configmap/settings in shop"),
    ],
)
def test_namespace_is_named_only_if_it_is_not_the_targets(of, target, name):
    assert report.display_name(of, target) == name


def test_displaced_data_is_listed_only_if_there_is_some():
    assert list(report.format_set_aside([])) == []
    assert "  volume v" in report.format_set_aside(["volume v"])


SAVED = "its present values are saved in secret/settings-displaced-7"
RESTARTED = "the pods that use it are restarted"
OWNERS = (({}, DB),)
CERTIFICATE = obj(CONFIG, notes={CERTIFICATE_NAME: "web"})
NOTES = [
    (step(), []),
    (update(), []),
    (
        step(fallback=step()),
        ["without consent, it is restored as it was when the namespace was deleted"],
    ),
    (step(data=RetainedVolume(volume(name="v"))), ["with its retained volume v"]),
    (
        step(data=RetainedVolume(volume(name="v"), is_deleted=True)),
        ["with its retained volume v, which is created again; its files are not checked"],
    ),
    (
        step(data=BackupSource("u1", THEN, "")),
        ["from its backup of 2027-01-15T08:00:00Z, 10 min old; later writes are lost"],
    ),
    (
        update(displaces=True),
        [SAVED, "pods that have read the present values keep them until you restart them"],
    ),
    (
        update(displaces=True, restarts_pods=True, desired=CERTIFICATE),
        [
            SAVED,
            RESTARTED,
            "its CertificateRequests are deleted, or cert-manager would issue another key",
        ],
    ),
    (step(desired=CERTIFICATE), []),
    (update(actual=OLD, restarts_pods=True), [RESTARTED]),
    (update(actual=OLD, finalizers=("a/b",)), ["it gets back the finalizers a/b"]),
    (update(actual=OLD), ["only bookkeeping changes, such as its managedFields"]),
    (
        update(describes=(PVC,)),
        ["it describes the files of persistentvolumeclaim/data, and returns with them"],
    ),
    (step(needs=(PVC,)), ["only after persistentvolumeclaim/data"]),
    (
        step(verb="replace", actual=OLD),
        ["a field is immutable, so it is deleted and created again"],
    ),
    (update(actual=OLD, owners=OWNERS), ["owned by cluster/db"]),
    (step(owners=OWNERS), []),
    (update(owners=OWNERS, data=LostData("gone")), []),
]


@pytest.mark.parametrize(("planned", "notes"), NOTES)
def test_notes_say_what_a_step_does_besides_its_diff(planned, notes):
    assert list(report.step_notes(planned, THEN + 600)) == notes


def changed_lines(planned):
    return [
        " ".join(line.split()) for line in report.step_diff(planned) if line.startswith(("+", "-"))
    ]


def test_diff_of_an_update_has_only_fields_that_the_undo_sets():
    assert changed_lines(update(desired=obj(CONFIG, finalizers=["a/b"], data={"a": "old"}))) == [
        "- a: new",
        "+ a: old",
    ]
    assert "+ - a/b" in changed_lines(step(desired=obj(CONFIG, finalizers=["a/b"])))


def secret(password, **notes):
    return obj(SECRET, notes=notes, data={"user": "c2FtZQ", "password": password})


def test_diff_of_a_secret_marks_other_values_and_shows_none():
    then = secret("b2xk", applied='{"password": "b2xk"}', team="a")
    assert changed_lines(step(SECRET, "update", secret("b2xk"), actual=secret("bmV3"))) == [
        "- password: (hidden)",
        "+ password: (hidden, another value)",
    ]
    created = "\n".join(changed_lines(step(SECRET, desired=then)))
    assert "b2xk" not in created
    assert "team: a" in created
    assert "annotations" not in "".join(changed_lines(step(SECRET, desired=secret("b2xk"))))


def test_yaml_leaves_out_secrets_pvcs_with_data_and_what_needs_those():
    empty = ref(PVC.kind, "scratch")
    steps = [
        step(SECRET, desired=secret("b2xk")),
        step(PVC, desired=pvc(), data=kept_files()),
        step(empty, desired=pvc(empty), data=LostData("gone")),
        step(DB, desired=obj(DB), needs=(PVC,)),
        step(needs=(empty,)),
    ]
    objects, left = report.manifests(steps, SHOP)

    assert [each["metadata"]["name"] for each in objects] == ["scratch", "settings"]
    assert left == {
        SECRET: "the values of a Secret are never printed",
        PVC: "kubectl would not restore its data",
        DB: "it would start with an empty persistentvolumeclaim/data",
    }
