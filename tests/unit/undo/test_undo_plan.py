"""The steps that an undo plans for a past and a present; Secrets and PVCs have their own files."""

import pytest

from support.objects.undo import (
    CONFIG,
    CONTROLLER,
    DB,
    DELETION,
    FLUX_LABELS,
    PVC,
    SECRET,
    SHOP,
    change,
    managed_by,
    obj,
    owned_by,
    pvc,
    ref,
    state,
    volume,
)
from wherry.api import kinds as k
from wherry.api.kinds import Kind
from wherry.pki import node_record
from wherry.undo.gitops import Deployer
from wherry.undo.plan import lost_cluster_ip, make_plan, write_stage
from wherry.undo.risky_steps import Consent
from wherry.undo.target_change import MANAGER

JOB = ref(k.JOB)
SERVICE = ref(k.SERVICE)
BINDING = ref(k.ROLE_BINDING)
POLICY = ref(k.NETWORK_POLICY)
PV = ref(k.PERSISTENT_VOLUME)
ACCOUNT = ref(k.SERVICE_ACCOUNT, "default")
ROOT_CA = ref(k.CONFIG_MAP, "kube-root-ca.crt")
OLD = obj(CONFIG, data={"a": "old"})
NEW = obj(CONFIG, version="2", data={"a": "new"})
APPLIED = managed_by("helm", "Apply")
BY_UNDO = managed_by(MANAGER)
OWNERS = owned_by(DB, controller=False)


def plan_for(of, then, now=None, **more):
    return make_plan(state(desired={of: then}, actual={of: now} if now else {}, **more))


def verbs(plan):
    return [step.verb for step in plan.steps]


def test_protections_are_written_first_and_custom_resources_last():
    mesh = Kind("security.istio.io", "v1", "AuthorizationPolicy", "authorizationpolicies")
    order = [SHOP, POLICY, ACCOUNT, SECRET, PVC, BINDING, SERVICE, JOB, DB]
    stages = [write_stage(each) for each in order]

    assert stages == sorted(set(stages))
    assert write_stage(ref(mesh)) == write_stage(POLICY)


def test_steps_are_in_the_order_of_the_writes():
    plan = make_plan(state(desired={each: obj(each) for each in (DB, CONFIG, SHOP)}))
    assert [step.ref for step in plan.steps] == [SHOP, CONFIG, DB]


def service(ip, version="1"):
    return obj(SERVICE, version=version, spec={"clusterIP": ip})


STEPS = {
    "deleted": (CONFIG, OLD, None, ["create"]),
    "deleted, without content": (CONFIG, obj(CONFIG), None, ["create"]),
    "changed": (CONFIG, OLD, NEW, ["update"]),
    "unchanged": (CONFIG, OLD, OLD, []),
    "unchanged and terminating": (PVC, pvc(deleting=True), pvc(deleting=True), []),
    "changed back": (CONFIG, OLD, obj(CONFIG, version="3", data={"a": "old"}), []),
    "terminating then": (CONFIG, obj(CONFIG, deleting=True), None, []),
    "generated": (ROOT_CA, obj(ROOT_CA), None, []),
    "owned": (DB, obj(DB, owners=owned_by(SHOP)), None, []),
    "default ServiceAccount": (ACCOUNT, obj(ACCOUNT), None, []),
    "labelled default ServiceAccount": (ACCOUNT, obj(ACCOUNT, labels={"a": "b"}), None, ["create"]),
    "default ServiceAccount with a pull secret": (
        ACCOUNT,
        obj(ACCOUNT, imagePullSecrets=[{"name": "a"}]),
        None,
        ["create"],
    ),
    "another cluster IP": (SERVICE, service("10.0.0.1"), service("10.0.0.2", "2"), ["update"]),
    "same cluster IP": (SERVICE, service("10.0.0.1"), service("10.0.0.1", "2"), []),
    "restored without its field managers": (
        CONFIG,
        obj(CONFIG, managers=APPLIED),
        obj(CONFIG, "u2", managers=BY_UNDO),
        ["update"],
    ),
    "restored with its field managers": (
        CONFIG,
        obj(CONFIG, managers=APPLIED),
        obj(CONFIG, "u2", managers=APPLIED),
        [],
    ),
    "restored, and never applied": (
        CONFIG,
        obj(CONFIG, managers=managed_by("kubectl")),
        obj(CONFIG, "u2", managers=BY_UNDO),
        [],
    ),
    "written by an earlier undo": (
        CONFIG,
        obj(CONFIG, managers=APPLIED + BY_UNDO),
        obj(CONFIG, "u2", managers=APPLIED + BY_UNDO),
        [],
    ),
}


@pytest.mark.parametrize(("of", "then", "now", "expected"), STEPS.values(), ids=STEPS)
def test_missing_object_is_created_and_different_one_is_updated(of, then, now, expected):
    plan = plan_for(of, then, now)
    assert verbs(plan) == expected
    assert not plan.skipped
    assert not plan.missing
    assert not plan.required_consents


def test_owned_object_is_restored_if_the_user_names_it():
    assert verbs(plan_for(DB, obj(DB, owners=owned_by(SHOP)), target=DB)) == ["create"]


def generated(uid="u1", value="old"):
    return obj(CONFIG, uid, owners=owned_by(DB), data={"a": value})


@pytest.mark.parametrize(
    ("now", "is_named"),
    [
        (None, True),
        (generated("u2", "new"), True),
        (generated("u2"), False),
        (generated(value="new"), False),
    ],
)
def test_owned_config_map_whose_data_is_lost_is_named_with_its_own_undo(now, is_named):
    plan = plan_for(CONFIG, generated(), now)
    assert not plan.steps
    assert (
        "wherry undo configmap/settings -n shop --to" in plan.skipped.get(CONFIG, "")
    ) == is_named


def test_changes_by_controllers_are_named_and_left_alone():
    changes = [change("MODIFIED", user=CONTROLLER, fields=("data",))]
    plan = plan_for(CONFIG, NEW, NEW, by_controllers={CONFIG: changes})
    assert not plan.steps
    assert plan.skipped[CONFIG].startswith(f"{CONTROLLER} changed data at")


@pytest.mark.parametrize(("of", "mentions_pods"), [(CONFIG, False), (PVC, True)])
def test_terminating_object_cannot_be_restored_until_it_is_gone(of, mentions_pods):
    plan = plan_for(of, obj(of), obj(of, version="2", deleting=True))
    assert not plan.steps
    assert "still being deleted" in plan.missing[of]
    assert ("If a pod holds it" in plan.missing[of]) == mentions_pods


def job(version, *conditions, **meta):
    status = {"conditions": [{"type": each, "status": "True"} for each in conditions]}
    return obj(JOB, "u1", version, spec={"template": {"metadata": {}}}, status=status, **meta)


def test_job_that_had_finished_before_its_deletion_is_not_run_again():
    finished = {JOB: job("2", "Complete")}
    relabelled = job("3", "Complete", labels={"a": "b"})

    assert plan_for(JOB, job("1"), last=finished, cause=DELETION).skipped == {
        JOB: "it had finished, and would run again"
    }
    assert verbs(plan_for(JOB, job("1"))) == ["create"]
    assert verbs(plan_for(JOB, finished[JOB], relabelled)) == ["update"]


@pytest.mark.parametrize(
    ("how", "now", "reason"),
    [
        ("created", NEW, "it was created again"),
        ("changed", NEW, "it was changed after it had come back"),
        ("deleted", None, "it was deleted after it had come back"),
    ],
)
def test_what_others_wrote_since_the_deletion_stays_unless_a_time_is_given(how, now, reason):
    plain = plan_for(CONFIG, OLD, now, rewritten={CONFIG: how}, cause=DELETION)
    assert not plain.steps
    assert plain.skipped == {CONFIG: reason}
    assert plan_for(CONFIG, OLD, now, rewritten={CONFIG: how}).steps


def test_objects_created_since_are_named_and_kept_in_an_undo_of_their_namespace():
    actual = {CONFIG: OLD, DB: obj(DB), ROOT_CA: obj(ROOT_CA)}
    assert make_plan(state(SHOP, desired={CONFIG: OLD}, actual=actual)).newer == [DB]
    assert make_plan(state(CONFIG, desired={CONFIG: OLD}, actual=actual)).newer == []


def test_what_the_undo_cannot_reach_is_named():
    crd = ref(k.CUSTOM_RESOURCE_DEFINITION)
    other = ref(k.NAMESPACE, "other")
    plan = make_plan(
        state(deleted_too={other: "COMMAND"}, unreadable={crd: "ERROR"}, closed=[SHOP])
    )
    assert plan.missing[other].endswith("takes an undo of its own: COMMAND")
    assert plan.missing[crd].endswith("when they can: ERROR")
    assert "undo of the namespace" in plan.skipped[SHOP]


def test_lost_finalizers_return_only_to_the_target():
    desired = {CONFIG: OLD, DB: obj(DB)}
    plan = make_plan(state(CONFIG, desired=desired, actual={CONFIG: OLD}, lost_finalizers=["a/b"]))
    assert [(step.ref, step.finalizers) for step in plan.steps] == [(CONFIG, ("a/b",)), (DB, ())]


@pytest.mark.parametrize(
    ("now", "known", "owners"),
    [
        (None, {"owner": DB}, [((OWNERS[0], DB),)]),
        (None, {}, [None]),
        (obj(CONFIG, "u2"), {"owner": DB}, [((OWNERS[0], DB),)]),
        (obj(CONFIG, "u2"), {}, []),
        (obj(CONFIG, "u2", owners=OWNERS), {}, []),
        (obj(CONFIG, "u2", owners=OWNERS), {"owner": DB}, []),
    ],
)
def test_owner_reference_returns_only_if_the_owner_exists(now, known, owners):
    plan = plan_for(CONFIG, obj(CONFIG, owners=OWNERS), now, owners=known)
    assert [step.owners for step in plan.steps] == owners


@pytest.mark.parametrize(
    ("then", "now", "lost"),
    [
        ("10.0.0.1", "10.0.0.2", "10.0.0.1"),
        ("None", "10.0.0.2", ""),
        ("10.0.0.1", "None", ""),
        ("10.0.0.1", None, ""),
    ],
)
def test_service_loses_its_cluster_ip_only_to_another_one(then, now, lost):
    [step] = plan_for(SERVICE, service(then), now and service(now, "2")).steps
    assert lost_cluster_ip(step) == lost


IN_GIT = obj(CONFIG, labels=FLUX_LABELS, data={"a": "git"})
IN_RELEASE = {
    "labels": {"app.kubernetes.io/managed-by": "Helm"},
    "notes": {"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"},
}


@pytest.mark.parametrize(
    ("marks", "word"),
    [({"labels": FLUX_LABELS}, "Flux takes this back"), (IN_RELEASE, "Helm")],
)
def test_update_warns_of_the_tool_that_would_take_it_back(marks, word):
    [step] = plan_for(CONFIG, OLD, obj(CONFIG, version="2", **marks)).steps
    assert [word in note for note in step.notes] == [True]


def test_update_of_an_unmanaged_config_map_has_no_warning_and_saves_no_values():
    [step] = plan_for(CONFIG, OLD, NEW).steps
    assert not step.notes
    assert not step.displaces


def test_update_of_an_object_that_an_operator_has_adopted_warns_of_its_owner():
    [step] = plan_for(CONFIG, OLD, obj(CONFIG, version="2", owners=owned_by(DB))).steps
    assert ["db" in note for note in step.notes] == [True]


def test_name_that_is_not_printable_gets_no_command_in_a_note():
    role = ref(k.ROLE, "a\tb")
    [step] = plan_for(role, obj(role), obj(role, version="2", **IN_RELEASE)).steps
    assert not step.notes


PRUNE = change("DELETED", manager="kustomize-controller")


@pytest.mark.parametrize(
    ("situation", "warns"),
    [
        ({"target": CONFIG, "cause": PRUNE}, True),
        ({"target": CONFIG, "cause": DELETION}, False),
        ({"target": CONFIG}, False),
        ({"cause": PRUNE}, False),
        (
            {"target": CONFIG, "cause": PRUNE, "pruned_by": Deployer("Flux", "Kustomization", "a")},
            False,
        ),
    ],
)
def test_creation_warns_once_if_a_program_deleted_the_target(situation, warns):
    [step] = plan_for(CONFIG, IN_GIT, **situation).steps
    assert bool(step.notes) == warns


@pytest.mark.parametrize(
    ("uid", "labels", "cause", "is_merged"),
    [
        ("u2", FLUX_LABELS, DELETION, True),
        ("u1", FLUX_LABELS, DELETION, False),
        ("u2", FLUX_LABELS, None, False),
        ("u2", {"new": "1"}, DELETION, False),
    ],
)
def test_namespace_that_git_created_again_keeps_the_labels_from_git(uid, labels, cause, is_merged):
    then = obj(SHOP, labels={"old": "1"}, spec={})
    now = obj(SHOP, uid, "2", labels=labels, managers=APPLIED + BY_UNDO, spec={})
    [step] = plan_for(SHOP, then, now, cause=cause).steps
    assert step.desired["metadata"]["labels"] == {"old": "1"} | (labels if is_merged else {})
    assert step.managers == (APPLIED if is_merged else None)


def binding(*users, role="edit", version="1"):
    subjects = [{"kind": "ServiceAccount", "namespace": "wherry-users", "name": u} for u in users]
    role_ref = {"kind": "ClusterRole", "name": role}
    return obj(BINDING, version=version, roleRef=role_ref, subjects=subjects)


def users_of(steps):
    return [[each["name"] for each in step.desired["subjects"]] for step in steps]


@pytest.mark.parametrize(
    ("then", "now", "users", "is_named"),
    [
        (binding("ann"), None, [["ann"]], False),
        (binding("ann", "bob"), None, [["ann"]], True),
        (binding("bob"), None, [], True),
        (binding("ann", "bob"), binding("bob", version="2"), [["ann", "bob"]], False),
        (binding("ann", "bob"), binding("bob", role="view", version="2"), [["ann"]], True),
    ],
)
def test_removed_user_does_not_get_a_role_binding_back(then, now, users, is_named):
    plan = plan_for(BINDING, then, now, removed_users={"bob"})
    assert users_of(plan.steps) == users
    assert plan.skipped == (
        {BINDING: "user bob was removed, and is not restored"} if is_named else {}
    )


def test_subjects_of_a_custom_resource_are_not_users():
    custom = obj(DB, subjects=["maths"])
    assert verbs(plan_for(DB, custom, deleted_with={DB: custom})) == ["create"]


def test_service_account_of_a_removed_user_is_never_restored():
    account = ref(k.SERVICE_ACCOUNT, "bob", "wherry-users")
    config = ref(k.CONFIG_MAP, "bob", "wherry-users")
    labelled = obj(account, version="2", labels={"a": "b"})

    assert "never restored" in plan_for(account, obj(account)).skipped[account]
    assert verbs(plan_for(account, obj(account), labelled)) == ["update"]
    assert verbs(plan_for(config, obj(config))) == ["create"]


def test_role_binding_that_went_with_its_namespace_returns_without_consent():
    plan = plan_for(BINDING, binding("ann"), deleted_with={BINDING: binding("ann")})
    assert verbs(plan) == ["create"]
    assert not plan.required_consents


def test_revoked_access_needs_consent_and_else_the_last_state_returns():
    plan = plan_for(BINDING, binding("ann", "bob"), deleted_with={BINDING: binding("ann")})
    steps, withheld = plan.filter_by_consents([Consent.REPLACE_DATA])

    assert plan.required_consents == [Consent.ACCESS]
    assert plan.steps[0].risk.reason == "it gives the ClusterRole edit to ServiceAccount bob"
    assert users_of(steps) == [["ann"]]
    assert withheld == {BINDING: "it needs --allow access, and has its last state instead"}
    assert plan.filter_by_consents([Consent.ACCESS]) == (plan.steps, {})
    assert plan.missing_consents([Consent.REPLACE_DATA]) == [Consent.ACCESS]
    assert plan.missing_consents([Consent.ACCESS]) == []


def test_last_state_of_a_role_binding_does_not_return_with_a_removed_user():
    plan = plan_for(
        BINDING, binding("ann"), deleted_with={BINDING: binding("bob")}, removed_users={"bob"}
    )
    assert plan.filter_by_consents([]) == ([], {BINDING: "it needs --allow access"})


def test_namespace_that_somebody_created_again_gets_nothing_without_consent():
    successor = change("ADDED", 5, SHOP, user="eve")
    plan = plan_for(
        BINDING, binding("ann", "bob"), deleted_with={BINDING: binding("ann")}, successor=successor
    )

    assert plan.risk.reason.startswith("namespace/shop was recreated by eve")
    assert plan.filter_by_consents([]) == ([], {BINDING: "it needs --allow access"})
    assert not make_plan(state(successor=successor)).required_consents


ALLOWS = obj(POLICY, spec={"policyTypes": ["Ingress"], "ingress": [{}]})
OTHER_POLICY = {ref(k.NETWORK_POLICY, "deny"): ALLOWS}


@pytest.mark.parametrize(
    ("situation", "consents"),
    [
        ({}, []),
        ({"actual": {CONFIG: OLD}}, []),
        ({"actual": OTHER_POLICY}, [Consent.ACCESS]),
        ({"deleted_with": OTHER_POLICY}, [Consent.ACCESS]),
    ],
)
def test_network_policy_needs_consent_only_beside_other_policies(situation, consents):
    assert make_plan(state(desired={POLICY: ALLOWS}, **situation)).required_consents == consents


@pytest.mark.parametrize(
    ("then", "now", "consents"),
    [
        (volume("Retain"), None, []),
        (volume("Delete"), None, [Consent.EMPTY_VOLUMES]),
        (volume("Delete"), volume("Retain", version="2"), [Consent.DELETE_VOLUMES]),
        (volume("Delete"), volume("Delete", version="2", labels={"a": "b"}), []),
    ],
)
def test_persistent_volume_needs_consent_if_its_data_may_be_or_get_deleted(then, now, consents):
    plan = plan_for(PV, then, now, deleted_with={PV: then})
    assert plan.steps
    assert plan.required_consents == consents


def test_step_that_deletes_volumes_has_no_fallback():
    then = volume("Delete")
    plan = plan_for(PV, then, volume("Retain", version="2"), deleted_with={PV: then})
    assert plan.filter_by_consents([]) == ([], {PV: "it needs --allow delete-volumes"})


def test_pvc_that_was_never_deleted_gets_its_labels_back():
    [step] = plan_for(PVC, pvc(labels={"a": "b"}), pvc(version="2"), cause=DELETION).steps
    assert step.verb == "update"
    assert step.desired["metadata"]["labels"] == {"a": "b"}


def test_network_policy_without_consent_gets_the_state_that_went_with_its_namespace():
    denies = obj(POLICY, version="2", spec={"policyTypes": ["Ingress"]})
    now = obj(POLICY, "u2", spec={"policyTypes": []})
    steps, _ = plan_for(POLICY, ALLOWS, now, deleted_with={POLICY: denies}).filter_by_consents([])
    assert [step.desired for step in steps] == [denies]


def test_revoked_machine_is_let_in_without_consent_only_by_the_undo_of_its_node():
    node = ref(k.NODE, "n1")
    record = ref(k.CONFIG_MAP, node_record.record_name("n1"), node_record.NAMESPACE)
    labels = {node_record.LABEL: "true"}
    member = obj(record, labels=labels)
    removed = obj(record, version="2", labels=labels, data={"removed": "2027-01-15T08:00:00Z"})
    desired = {node: obj(node), record: member}
    plan = make_plan(state(node, desired=desired, actual={record: removed}))

    assert {step.ref: step.notes for step in plan.steps} == {
        record: ("the machine's certificates are accepted again",),
        node: (),
    }
    assert not plan.required_consents
    assert plan_for(record, member, removed, target=record).required_consents == [Consent.ACCESS]
