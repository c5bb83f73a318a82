"""How an undo brings back the data of deleted PVCs, and what waits for that."""

import pytest
from msgspec import structs

from support.objects.undo import (
    CONFIG,
    DB,
    DELETION,
    FLUX_LABELS,
    PROVISIONED,
    PVC,
    SHOP,
    THEN,
    backup_notes,
    kept_files,
    obj,
    owned_by,
    pvc,
    ref,
    state,
    volume,
)
from wherry.api import kinds as k
from wherry.api.objects.storage import BOUND_BY_CONTROLLER
from wherry.api.volumes import backup
from wherry.api.volumes.kept import DISPLACED, FORMER_CLAIMS, RESTORED_FROM, KeptVolume
from wherry.undo import pvc_plan
from wherry.undo.plan import make_plan
from wherry.undo.pvc_data_source import BackupSource, DeletedClaim, LostData, RetainedVolume
from wherry.undo.risky_steps import Consent
from wherry.undo.state_plan_types import OtherCopy
from wherry.undo.user_written_fields import REPLACING, UNDONE, UNDONE_BACKUP

OTHER_VOLUME = PROVISIONED.replace("1", "2")
SET = ref(k.STATEFUL_SET, "db")
WAL = ref(PVC.kind, "wal")
RETAINED = DeletedClaim(pvc(), volume())
KEPT = DeletedClaim(pvc(), kept=kept_files())
SAVED = DeletedClaim(pvc(notes=backup_notes()))
SAVED_STATIC = DeletedClaim(pvc(volume="nfs-1", notes=backup_notes()))
LOST = DeletedClaim(pvc())
NEVER_BOUND = DeletedClaim(pvc(phase="Pending"))
BY_BINDER = {BOUND_BY_CONTROLLER: "yes"}


def successor(of=PVC, volume=OTHER_VOLUME, **more):
    return pvc(of, "u2", volume=volume, **more)


EMPTY = successor()
REFILLED = successor(notes={RESTORED_FROM: "u1"})
DISPLACING = successor(notes={DISPLACED: "1"}, deleting=True)


def situation(claims, actual=None, *, desired=None, **more):
    past = {each: found.claim for each, found in claims.items()} | (desired or {})
    return state(desired=past, actual=actual or {}, claims=claims, has_backups=True, **more)


def plan_for(found, now=None, **more):
    return make_plan(situation({PVC: found}, now and {PVC: now}, **more))


REPLACE = Consent.REPLACE_DATA
STEPS = {
    "retained": (RETAINED, None, ("create", RetainedVolume, None)),
    "retained static volume": (
        DeletedClaim(pvc(volume="nfs-1"), volume(name="nfs-1")),
        None,
        ("create", RetainedVolume, None),
    ),
    "terminating then": (
        DeletedClaim(pvc(deleting=True), volume()),
        None,
        ("create", RetainedVolume, None),
    ),
    "kept": (KEPT, None, ("create", KeptVolume, None)),
    "backup": (SAVED, None, ("create", BackupSource, None)),
    "backup of a static volume": (SAVED_STATIC, None, ("create", LostData, Consent.EMPTY_VOLUMES)),
    "lost": (LOST, None, ("create", LostData, Consent.EMPTY_VOLUMES)),
    "never bound": (NEVER_BOUND, None, ("create", type(None), None)),
    "retained, and created again": (RETAINED, EMPTY, ("refill", RetainedVolume, REPLACE)),
    "kept, and created again": (KEPT, EMPTY, ("refill", KeptVolume, REPLACE)),
    "kept, after an undo gave up": (
        KEPT,
        successor(notes={UNDONE: "u1"}),
        ("refill", KeptVolume, REPLACE),
    ),
    "backup, and created again": (
        SAVED,
        successor(notes=BY_BINDER),
        ("refill", BackupSource, REPLACE),
    ),
    "backup, and a volume that the user named": (
        SAVED_STATIC,
        successor(volume="nfs-2"),
        ("refill", BackupSource, REPLACE),
    ),
    "interrupted before the binding": (
        RETAINED,
        successor(volume=PROVISIONED),
        ("refill", RetainedVolume, None),
    ),
    "lost, and displaced by an interrupted undo": (
        LOST,
        DISPLACING,
        ("create", LostData, Consent.EMPTY_VOLUMES),
    ),
    "static backup, and displaced by an interrupted undo": (
        SAVED_STATIC,
        DISPLACING,
        ("create", LostData, Consent.EMPTY_VOLUMES),
    ),
}


@pytest.mark.parametrize(("found", "now", "expected"), STEPS.values(), ids=STEPS)
def test_pvc_returns_with_its_data_and_replaces_nothing_without_consent(found, now, expected):
    [step] = plan_for(found, now).steps
    assert (step.verb, type(step.data), step.risk and step.risk.consent) == expected
    assert not step.notes


@pytest.mark.parametrize(
    ("found", "now"),
    [
        (KEPT, REFILLED),
        (SAVED, successor(notes={UNDONE: "u1", UNDONE_BACKUP: "u1 2027-01-15T07:00:00Z"})),
        (LOST, successor(notes={UNDONE: "u1"})),
    ],
    ids=["kept files", "backup", "given up"],
)
def test_second_undo_leaves_a_restored_pvc_alone(found, now):
    plan = plan_for(found, now)
    assert not (plan.steps)
    assert not (plan.missing)
    assert not (plan.skipped)


def test_restore_that_has_begun_continues_without_another_consent():
    [step] = plan_for(SAVED, EMPTY, restoring={PVC}).steps
    assert step.verb == "refill"
    assert not step.risk


@pytest.mark.parametrize(
    ("found", "now", "reason"),
    [
        (LOST, EMPTY, "it was recreated, and is kept. As for the former PVC, the data is gone"),
        (SAVED, successor(volume="nfs-2", notes=BY_BINDER), "is not written to volume nfs-2"),
        (RETAINED, pvc(version="2", deleting=True), "it is still being deleted"),
    ],
)
def test_present_pvc_stays_if_the_former_data_cannot_go_into_it(found, now, reason):
    plan = plan_for(found, now)
    assert not plan.steps
    assert reason in plan.missing[PVC]


def test_backup_is_offered_with_a_warning_if_newer_files_could_not_be_looked_for():
    saved = DeletedClaim(SAVED.claim, unchecked="node-1 is down")
    retained = DeletedClaim(pvc(), volume(), unchecked="node-1 is down")
    assert plan_for(saved).steps[0].notes == ("newer data may exist: node-1 is down",)
    assert plan_for(retained).steps[0].notes == ()


def test_pvc_that_git_created_again_keeps_the_spec_from_git():
    [step] = plan_for(KEPT, successor(labels=FLUX_LABELS, size="5Gi"), cause=DELETION).steps
    assert step.desired["spec"]["resources"]["requests"]["storage"] == "5Gi"


@pytest.mark.parametrize(
    ("owners", "cause", "is_relabelled"),
    [(None, None, True), (None, DELETION, False), (owned_by(DB), None, False)],
)
def test_restored_pvc_keeps_its_present_labels_unless_a_time_is_given(owners, cause, is_relabelled):
    found = DeletedClaim(pvc(labels={"role": "primary"}, owners=owners), kept=kept_files())
    assert bool(plan_for(found, REFILLED, cause=cause).steps) == is_relabelled


def test_pvc_that_others_created_with_the_former_data_is_reported_as_in_place():
    recreated = {"cause": DELETION, "rewritten": {PVC: "created"}}
    owned = DeletedClaim(pvc(owners=owned_by(DB)), kept=kept_files())
    adopted = plan_for(owned, REFILLED, owners={"owner": DB}, **recreated)

    assert plan_for(KEPT, REFILLED, **recreated).skipped == {
        PVC: f"its data is in place, in volume {OTHER_VOLUME}"
    }
    assert not plan_for(KEPT, REFILLED, cause=DELETION).skipped
    assert not plan_for(NEVER_BOUND, successor(volume=""), **recreated).skipped
    assert [step.verb for step in adopted.steps] == ["update"]
    assert not adopted.skipped


@pytest.mark.parametrize(
    ("how", "last_uid", "now", "stays_deleted"),
    [
        ("deleted", "u3", None, True),
        ("deleted", "u1", None, False),
        ("deleted", "u3", EMPTY, False),
        ("changed", "u3", None, False),
    ],
)
def test_pvc_that_came_back_and_was_deleted_again_stays_deleted(how, last_uid, now, stays_deleted):
    found = DeletedClaim(pvc(uid=last_uid), kept=kept_files())
    plan = plan_for(found, now, desired={PVC: pvc()}, cause=DELETION, rewritten={PVC: how})
    assert bool(plan.steps) != stays_deleted
    assert (PVC in plan.skipped) == stays_deleted


def test_only_data_that_no_step_brings_back_is_listed_as_another_copy():
    returning, heir = (OtherCopy(PVC, uid, THEN, kept_files(), "") for uid in ("u1", "u2"))
    other = OtherCopy(PVC, "u0", THEN, structs.replace(kept_files(), id="0"), "")
    plan = plan_for(KEPT, other_copies=[returning, heir, other], desired={CONFIG: obj(CONFIG)})
    assert plan.other_copies == [other]


def test_retained_volume_is_listed_as_another_copy_only_if_its_pvc_does_not_return():
    returning = OtherCopy(PVC, "u1", THEN, RetainedVolume(volume()), "")
    other = OtherCopy(PVC, "u0", THEN, RetainedVolume(volume(holder_uid="u0", name="v")), "")
    assert plan_for(RETAINED, other_copies=[returning, other]).other_copies == [other]


IDENTITY = obj(CONFIG, data={"initialize": "former database"})
NEW_IDENTITY = obj(CONFIG, "u2", data={"initialize": "new database"})


def identity_plan(found, now, present=NEW_IDENTITY, target=PVC):
    """Plan for a PVC whose pods have made anew the ConfigMap that names their database."""
    actual = {CONFIG: present} | ({PVC: now} if now else {})
    more = {"desired": {CONFIG: IDENTITY}, "written_by_pods": {CONFIG: (PVC,)}, "target": target}
    return make_plan(situation({PVC: found}, actual, **more))


@pytest.mark.parametrize(
    ("found", "now", "present", "target", "describes"),
    [
        (KEPT, None, NEW_IDENTITY, PVC, [(PVC,)]),
        (KEPT, EMPTY, NEW_IDENTITY, PVC, [(PVC,)]),
        (KEPT, REFILLED, NEW_IDENTITY, PVC, [(PVC,)]),
        (KEPT, EMPTY, obj(CONFIG, "u2", data=IDENTITY["data"]), PVC, []),
        (LOST, EMPTY, NEW_IDENTITY, PVC, []),
        (LOST, EMPTY, NEW_IDENTITY, SHOP, [()]),
    ],
    ids=["create", "refill", "files are back", "same data", "files are lost", "whole namespace"],
)
def test_config_map_that_pods_made_anew_returns_with_their_former_files(
    found, now, present, target, describes
):
    steps = identity_plan(found, now, present, target).steps
    assert [step.describes for step in steps if step.ref == CONFIG] == describes


def test_config_map_that_describes_former_files_is_withheld_with_them():
    plan = identity_plan(KEPT, EMPTY)
    assert plan.filter_by_consents([]) == (
        [],
        {
            PVC: "it needs --allow replace-data",
            CONFIG: "it belongs to the former files of persistentvolumeclaim/data",
        },
    )
    assert plan.filter_by_consents([REPLACE]) == (plan.steps, {})


WORKLOAD = {
    "desired": {SET: obj(SET, spec={}), CONFIG: obj(CONFIG)},
    "makers": {PVC: {SET: obj(SET)}},
}
WAITS = "it would start with an empty persistentvolumeclaim/data"


@pytest.mark.parametrize(
    ("found", "now", "consents", "written", "withheld"),
    [
        (KEPT, None, [], [CONFIG, PVC, SET], {}),
        (LOST, None, [], [CONFIG], {PVC: "it needs --allow empty-volumes", SET: WAITS}),
        (LOST, None, [Consent.EMPTY_VOLUMES], [CONFIG, PVC, SET], {}),
        (LOST, EMPTY, [], [CONFIG, SET], {}),
        (KEPT, pvc(version="2", deleting=True), [], [CONFIG], {SET: WAITS}),
    ],
)
def test_stateful_set_is_not_created_while_it_would_get_an_empty_pvc(
    found, now, consents, written, withheld
):
    steps, left_out = plan_for(found, now, **WORKLOAD).filter_by_consents(consents)
    assert [step.ref for step in steps] == written
    assert left_out == withheld


def test_workload_does_not_wait_for_a_missing_object_that_is_no_pvc():
    terminating = {CONFIG: obj(CONFIG, version="2", deleting=True)}
    found = situation(
        {}, terminating, desired=WORKLOAD["desired"], makers={CONFIG: {SET: obj(SET)}}
    )
    assert [step.needs for step in make_plan(found).steps] == [()]


def saved(of, together=""):
    return DeletedClaim(pvc(of, notes=backup_notes() | {backup.SET: together}))


ELSEWHERE = ref(PVC.kind, "wal", "other")
ONE_POD = {PVC: {SET: {}}, WAL: {SET: {}}}
TWO_PODS = {PVC: {SET: {}}, WAL: {DB: {}}}


@pytest.mark.parametrize(
    ("claims", "makers", "warns"),
    [
        ({PVC: saved(PVC), WAL: DeletedClaim(pvc(WAL), kept=kept_files())}, ONE_POD, True),
        ({PVC: saved(PVC), WAL: DeletedClaim(pvc(WAL), kept=kept_files())}, TWO_PODS, False),
        ({PVC: saved(PVC, "wal"), WAL: saved(WAL)}, ONE_POD, False),
        ({PVC: saved(PVC, "wal")}, ONE_POD, True),
        ({PVC: saved(PVC, "wal"), ELSEWHERE: saved(ELSEWHERE)}, ONE_POD, True),
        ({PVC: saved(PVC), WAL: DeletedClaim(pvc(WAL, phase="Pending"))}, ONE_POD, False),
    ],
)
def test_backup_beside_files_of_another_time_gets_a_warning(claims, makers, warns):
    steps = make_plan(situation(claims, makers=makers)).steps
    notes = {step.ref: (*step.notes, *([step.risk.reason] if step.risk else [])) for step in steps}
    assert any("belongs together with wal," in note for note in notes.pop(PVC)) == warns
    assert not any(notes.values())


def test_backup_of_a_part_of_a_set_needs_its_own_consent():
    steps = make_plan(situation({PVC: saved(PVC, "wal")}, makers=ONE_POD)).steps
    assert [step.risk and step.risk.consent for step in steps if step.ref == PVC] == [
        "partial-sets"
    ]


def test_set_is_partial_also_if_its_other_pvc_returns_with_newer_files():
    claims = {PVC: saved(PVC, "wal"), WAL: DeletedClaim(pvc(WAL), kept=kept_files())}
    assert make_plan(situation(claims, makers=ONE_POD)).required_consents == ["partial-sets"]


def test_backup_that_was_saved_alone_needs_no_consent_beside_newer_files():
    claims = {PVC: saved(PVC), WAL: DeletedClaim(pvc(WAL), kept=kept_files())}
    assert not make_plan(situation(claims, makers=ONE_POD)).required_consents


def test_pvcs_of_one_operator_in_two_namespaces_do_not_belong_together():
    tenant = ref(k.Kind("example.org", "v1", "Tenant", "tenants"), namespace="")
    claims = {PVC: saved(PVC), ELSEWHERE: DeletedClaim(pvc(ELSEWHERE), kept=kept_files())}
    plan = make_plan(situation(claims, makers={each: {tenant: {}} for each in claims}))
    assert [step.notes for step in plan.steps] == [(), ()]


def test_refill_of_a_part_of_a_set_needs_both_consents():
    plan = plan_for(saved(PVC, "wal"), EMPTY)
    partial = Consent.PARTIAL_SETS

    assert "set aside (only with --allow replace-data); it belongs" in plan.steps[0].risk.reason
    assert plan.required_consents == [REPLACE, partial]
    assert plan.filter_by_consents([partial]) == ([], {PVC: "it needs --allow replace-data"})
    assert plan.filter_by_consents([REPLACE]) == ([], {PVC: "it needs --allow partial-sets"})
    assert plan.filter_by_consents([REPLACE, partial]) == (plan.steps, {})


OLD_DB = obj(DB, spec={"instances": 1})
NEW_DB = obj(DB, "db2", spec={"instances": 2})
HELD_DB = obj(DB, "db2", spec={"instances": 2}, finalizers=[REPLACING], deleting=True)
SPARE = ref(PVC.kind, "spare")


def operator_plan(claims, present, db=NEW_DB, **more):
    """Plan for a database that git has created again, and whose operator made the PVCs
    `present`.
    """
    storage = {each: successor(each, owners=owned_by(DB, "db2")) for each in present}
    more = {"operator_objects": dict.fromkeys(claims, (DB, db)), **more}
    makers = {each: {DB: OLD_DB} for each in claims}
    actual = storage | {DB: db}
    return make_plan(
        situation(claims, actual, desired={DB: OLD_DB}, storage=storage, makers=makers, **more)
    )


def test_operators_object_is_recreated_after_its_former_data():
    plan = operator_plan({PVC: KEPT}, [PVC, SPARE], cause=DELETION, rewritten={DB: "created"})
    refill, recreate = plan.steps

    assert (refill.verb, recreate.verb) == ("refill", "recreate")
    assert recreate.needs == (PVC,)
    assert recreate.desired == NEW_DB
    assert recreate.risk.reason.endswith(
        "volumes of persistentvolumeclaim/data, persistentvolumeclaim/spare are set aside"
    )
    assert not (plan.skipped)
    assert not (plan.newer)
    assert plan.filter_by_consents([REPLACE]) == (plan.steps, {})


def test_operators_object_gets_its_former_spec_if_a_time_is_given():
    plan = operator_plan({PVC: KEPT}, [])
    assert [(step.verb, step.desired) for step in plan.steps] == [
        ("create", KEPT.claim),
        ("recreate", OLD_DB),
    ]
    assert "set aside" not in plan.steps[1].risk.reason


def test_former_data_does_not_return_under_a_running_operator():
    claims = {PVC: KEPT, WAL: DeletedClaim(pvc(WAL), kept=kept_files())}
    plan = operator_plan(claims, [], operator_objects={PVC: (DB, NEW_DB)})
    assert plan.filter_by_consents([]) == (
        [],
        {
            DB: "it needs --allow replace-data",
            PVC: "cluster/db must be recreated for it",
            WAL: "cluster/db must be recreated for it",
        },
    )


def test_withheld_operator_object_holds_back_nothing_but_its_own_pvcs():
    plan = operator_plan({PVC: KEPT}, [])
    plan.steps += make_plan(state(desired={CONFIG: obj(CONFIG)})).steps
    steps, withheld = plan.filter_by_consents([])
    assert [step.ref for step in steps] == [CONFIG]
    assert set(withheld) == {DB, PVC}


def test_one_pvc_of_an_operator_is_not_restored_alone():
    plan = operator_plan({PVC: KEPT}, [], target=PVC, cause=DELETION, rewritten={DB: "created"})
    assert not plan.steps
    assert "needs all its PVCs at once: wherry undo cluster" in plan.missing[PVC]
    assert plan_for(KEPT, target=PVC).steps


@pytest.mark.parametrize(
    ("peer", "operators", "db", "is_replaced"),
    [
        (saved(WAL), {PVC: (DB, NEW_DB), WAL: (DB, NEW_DB)}, NEW_DB, True),
        (DeletedClaim(pvc(WAL)), {PVC: (DB, NEW_DB), WAL: (DB, NEW_DB)}, NEW_DB, False),
        (saved(WAL), {WAL: (DB, NEW_DB)}, NEW_DB, False),
        (DeletedClaim(pvc(WAL)), {PVC: (DB, HELD_DB), WAL: (DB, HELD_DB)}, HELD_DB, True),
    ],
    ids=["peer returns", "all lost", "another owner", "interrupted"],
)
def test_pvc_without_former_data_is_emptied_only_with_its_operators_object(
    peer, operators, db, is_replaced
):
    plan = operator_plan({PVC: LOST, WAL: peer}, [PVC, WAL], db, operator_objects=operators)
    assert (PVC in [step.ref for step in plan.steps]) == is_replaced
    assert (PVC in plan.missing) != is_replaced


@pytest.mark.parametrize(("db", "verb"), [(NEW_DB, "update"), (HELD_DB, "recreate")])
def test_operators_object_is_recreated_without_data_only_to_end_an_interrupted_undo(db, verb):
    assert operator_plan({PVC: LOST}, [PVC], db).steps[-1].verb == verb


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (situation({PVC: KEPT}, {PVC: REFILLED}), True),
        (situation({}, {PVC: pvc()}, desired={PVC: pvc()}), True),
        (situation({PVC: KEPT}, {PVC: EMPTY}), False),
        (situation({PVC: NEVER_BOUND}, {PVC: EMPTY}), False),
        (situation({}, {PVC: EMPTY}), False),
        (situation({}, desired={PVC: pvc()}), False),
    ],
)
def test_only_a_pvc_with_its_former_data_counts_as_restored(found, expected):
    assert pvc_plan.is_restored(found, PVC) == expected


def test_deleted_pvc_that_never_had_a_volume_is_simply_created():
    assert [step.verb for step in plan_for(NEVER_BOUND, cause=DELETION).steps] == ["create"]


def test_operators_object_is_not_recreated_for_an_empty_pvc():
    assert [step.verb for step in operator_plan({PVC: LOST}, []).steps] == ["create", "update"]


def test_recreation_sets_aside_only_the_operators_pvcs_that_lack_the_former_data():
    restored = successor(WAL, notes={RESTORED_FROM: "u1"}, owners=owned_by(DB, "db2"))
    found = situation(
        {PVC: KEPT, WAL: DeletedClaim(pvc(WAL), kept=kept_files())},
        {WAL: restored, DB: NEW_DB, CONFIG: obj(CONFIG)},
        storage={WAL: restored},
        operator_objects={PVC: (DB, NEW_DB)},
    )
    plan = make_plan(found)
    assert "set aside" not in plan.steps[-1].risk.reason
    assert CONFIG in plan.newer


def test_pvc_with_data_returns_although_its_stateful_set_waits_for_a_lost_one():
    makers = {each: {SET: obj(SET)} for each in (PVC, WAL, CONFIG)}
    claims = {PVC: KEPT, WAL: DeletedClaim(pvc(WAL))}
    plan = make_plan(situation(claims, desired=WORKLOAD["desired"], makers=makers))
    assert plan.steps[-1].needs == (PVC, WAL)
    assert [step.ref for step in plan.filter_by_consents([])[0]] == [CONFIG, PVC]


def test_advice_names_the_newest_copy_also_if_a_successor_has_had_it_last():
    """A restore has brought back the PVC `u1`, whose files an undo had given to `u2`."""
    own = structs.replace(kept_files(), id="older", deleted_at=1.0, expires_at=None)
    later = structs.replace(
        own, id="newer", deleted_at=2.0, claim_uid="u2", former_owners=own.owners
    )
    (step,) = plan_for(DeletedClaim(pvc(), other_files=[later, own])).steps
    assert "--kept --replace --id newer" in str(step.data)

    # After that restore, the undo must not go on to advise the older copy.
    refilled = successor(notes={RESTORED_FROM: "u3", FORMER_CLAIMS: "u0,u1"})
    assert not plan_for(DeletedClaim(pvc(), other_files=[own]), refilled).missing


def test_no_older_copy_is_advised_while_a_node_may_have_the_last_files():
    older = structs.replace(kept_files(), expires_at=None)
    silent = DeletedClaim(pvc(), other_files=[older], unchecked="node n2 cannot be asked")
    (step,) = plan_for(silent).steps
    assert "cannot be asked" in str(step.data)
    assert "--kept --replace" not in str(step.data)
