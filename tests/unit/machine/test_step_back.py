"""The plan of a step back as tables, and the completeness of the table of features."""

import json
import re
from dataclasses import replace

import orjson
import pytest

from source_roots import SOURCE_FOLDERS
from support import released
from support.clusters.stopped_master import stored, user
from wherry.api.errors import ConfigError
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.cli.up import command as up
from wherry.machine import addons
from wherry.machine.data_directory import SAVED
from wherry.machine.install.facts import NEIGHBOUR, InstalledRelease
from wherry.machine.shared.settings import EncryptionKey, EncryptionRule
from wherry.machine.step_back.consequences import (
    ENFORCE,
    Refusal,
    RefusalReason,
    StepBackPlan,
    plan_step_back,
)
from wherry.machine.step_back.kept_addresses import kept_addresses
from wherry.machine.step_back.operator_status import statuses_to_keep
from wherry.machine.step_back.plan_format import format_plan, raise_refusal
from wherry.machine.step_back.plan_inputs import (
    ClusterState,
    RestoreEnvironment,
    StoreState,
    summarize_object,
)
from wherry.machine.step_back.revocations import keys_to_report, revocations
from wherry.machine.step_back.stateful_features import BY_SETTING, FEATURES
from wherry.machine.step_back.store_state import edit_store

BLOG = {"namespaces/blog": stored()}
FENCED = {"namespaces/blog": stored(labels={"wherry.io/fenced": "true"})}
BINDING = "rolebindings/blog/wherry-user-bob"
TOKEN = "secrets/wherry-users/bob"
JOIN = "secrets/kube-system/bootstrap-token-abcdef"
STANDING = stored(labels={"wherry.io/join-token": "true"})
N1 = {"minions/n1": stored()}
EARLY = "2027-01-01T00:00:00Z"
LATE = "2027-02-01T00:00:00Z"


def record(**data):
    body = stored(labels={"wherry.io/node-record": "true"}) | {"data": data}
    return {"configmaps/kube-system/wherry-node-n1": body}


def store_of(objects):
    every = {"namespaces/kube-system": stored()} | objects
    values = {f"/registry/{k}": json.dumps(body).encode() for k, body in every.items() if body}
    return StoreState({key: summarize_object(key, raw, raw) for key, raw in values.items()})


def lines_of(plan):
    return [line.strip().partition(";")[0] for line in format_plan(plan)[1:] if plan.consequences]


def plan_restore(saved, present, *, keeps_keys=False):
    now = store_of(present)
    then = store_of(saved)
    edits = revocations(now, then, keeps_keys=keeps_keys)
    result = ClusterState(store=edit_store(then, edits, {}, EncryptionPolicy())[0])
    return plan_step_back(
        ClusterState(store=now), result, RestoreEnvironment(revoked=keys_to_report(edits, then))
    )


@pytest.mark.parametrize(
    ("saved", "present", "lines"),
    [
        ({"pods/a/b": stored(status=1)}, {"pods/a/b": stored(status=2)}, []),
        ({"pods/a/b": stored(spec=1)}, {"pods/a/b": stored(spec=2)}, ["reverted: pods/a/b"]),
        ({"minions/a": stored()}, {}, ["undeleted: nodes/a"]),
        ({}, {"persistentvolumeclaims/a/b": stored()}, ["lost: volume a/b"]),
        ({}, {"networkpolicies/a/b": stored()}, ["protection ends: networkpolicies/a/b"]),
        (BLOG, FENCED, ["protection ends: fence blog", "reverted: namespaces/blog"]),
        (
            BLOG,
            {"namespaces/blog": stored(labels={ENFORCE: "baseline"})},
            ["protection ends: Pod Security level of blog", "reverted: namespaces/blog"],
        ),
        (user("bob"), {}, ["stays revoked: user bob"]),
        (
            user("bob"),
            user("bob", uid="2"),
            ["stays revoked: user bob", "lost: user bob", f"lost: {BINDING}", f"lost: {TOKEN}"],
        ),
        (user("bob"), user("bob") | {TOKEN: None}, [f"stays revoked: {TOKEN}"]),
        (user("bob", "admin"), user("bob", "view"), [f"stays revoked: {BINDING}"]),
        (BLOG | user("bob"), BLOG | user("bob") | {BINDING: None}, [f"stays revoked: {BINDING}"]),
        (
            BLOG | user("bob"),
            user("bob") | {BINDING: None},
            [f"access returns: {BINDING}", "undeleted: namespaces/blog"],
        ),
        ({JOIN: stored()}, {}, [f"stays revoked: {JOIN}"]),
        ({JOIN: STANDING}, {JOIN + "x": STANDING}, []),
        (N1 | record(notBefore=EARLY), N1 | record(notBefore=EARLY, proxy="true"), []),
        (N1, record(removed=LATE), ["stays revoked: node n1"]),
        (N1 | record(notBefore=EARLY), record(removed=LATE), ["stays revoked: node n1"]),
        (record(removed=EARLY), N1 | record(notBefore=LATE), ["lost: nodes/n1"]),
        ({"serviceaccounts/a/ci": stored()}, {}, ["access returns: serviceaccounts/a/ci"]),
        ({"roles/a/\x1b[2J": stored()}, {}, [r"access returns: roles/a/\x1b[2J"]),
        (
            user("bob"),
            {"namespaces/kube-system": stored("of another cluster")},
            [
                "unknown: the present state",
                "has access: user bob",
                "has access: each node that was removed since",
                "lost: the cluster that is here now",
                "lost: namespaces/kube-system",
            ],
        ),
    ],
)
def test_restore_plan_lists_differences_between_backup_and_present(saved, present, lines):
    assert lines_of(plan_restore(saved, present)) == lines


@pytest.mark.parametrize(
    ("saved", "present", "kept"),
    [
        ({}, record(removed=LATE), {"removed": LATE}),  # it has joined and left since
        (record(notBefore=EARLY), record(notBefore=LATE), {"notBefore": LATE}),
        (record(removed=LATE), record(notBefore=EARLY), {"removed": LATE}),  # an older disk
    ],
)
def test_a_restore_keeps_the_later_record_of_a_node(saved, present, kept):
    then = store_of(saved)
    edits = revocations(store_of(present), then, keeps_keys=True)
    result = edit_store(then, edits, {}, EncryptionPolicy())[0]
    assert result.objects["/registry/configmaps/kube-system/wherry-node-n1"].body["data"] == kept


def test_a_rollback_names_the_removed_nodes_that_get_in_again():
    present = ClusterState(store=store_of(record(removed=LATE)))
    plan = plan_step_back(present, replace(present, release=NEIGHBOUR))
    assert (lines_of(plan), plan.needs_consent) == (["access returns: node n1"], True)


def test_rotated_token_is_not_reverted_when_keys_are_kept():
    rotated = user("bob") | {TOKEN: stored(data={"token": "new"})}
    assert lines_of(plan_restore(user("bob"), rotated, keeps_keys=True)) == []
    assert lines_of(plan_restore(user("bob"), rotated)) == [f"reverted: {TOKEN}"]


def test_harmless_plan_needs_no_consent():
    assert not plan_restore(user("bob") | {"pods/a/b": stored()}, {}).needs_consent
    assert plan_restore({}, {"pods/a/b": stored()}).needs_consent


@pytest.mark.parametrize(
    ("present", "result", "line"),
    [
        ({"retired": {"1": "ca"}}, {"credentials": {"1": "ca"}}, "access returns: credential ca"),
        ({"static_tokens": {}}, {"static_tokens": {b"1": "a"}}, "access returns: static token a"),
        ({}, {"static_tokens": {b"1": "a"}}, "has access: static token a"),
        ({"flags": {"enable": ["backup"]}}, {"flags": {}}, "reverted: setting enable"),
        ({"volumes": ["/d/pvc-1"]}, {}, "lost: volume /d/pvc-1"),
        (
            {"encryption": [EncryptionRule(("secrets",), (EncryptionKey("k", "1"),))]},
            {"encryption": ()},
            "protection ends: encryption secrets",
        ),
    ],
)
def test_plan_lists_changes_to_the_machines_files(present, result, line):
    store = store_of({})
    plan = plan_step_back(ClusterState(store=store, **present), ClusterState(store=store, **result))
    assert lines_of(plan) == [line]


def test_plan_tells_the_retired_ca_from_the_current_one():
    present = ClusterState(store=store_of({}), credentials={"2": "ca"}, retired={"1": "ca"})
    plan = plan_step_back(present, replace(present, credentials={"1": "ca"}, retired={}))
    assert format_plan(plan)[1:] == [
        "  access returns: credential ca; the one from before a rotation works again",
        "  lost: credential ca; the current one stops working",
    ]


def test_long_plan_lists_are_truncated_except_for_restored_access():
    pods, roles = ({f"{kind}/a/{n}": stored() for n in range(30)} for kind in ("pods", "roles"))
    text = "\n".join(format_plan(plan_restore(roles, pods), whole=False))
    assert (text.count("pods/"), "20 more" in text, text.count("roles/")) == (10, True, 30)


def test_rollback_is_refused_while_a_setting_is_newer_than_the_release():
    present = ClusterState(store=store_of({}), flags={"enable": ["acme"], "pause-image": "mine"})
    before, since = (
        plan_step_back(present, replace(present, release=InstalledRelease(version)))
        for version in ("0.5.0", "0.10.0")
    )
    with pytest.raises(ConfigError, match=r"--pause-image '' --disable acme$"):
        raise_refusal(before)
    assert lines_of(since) == []


@pytest.mark.parametrize("reason", RefusalReason)
def test_each_refusal_has_a_message(reason):
    with pytest.raises(ConfigError):
        raise_refusal(StepBackPlan((), (Refusal(reason, ("a", "b")),)))


def test_every_stored_setting_is_in_the_feature_table():
    sources = "".join(path.read_text() for root in SOURCE_FOLDERS for path in root.rglob("*.py"))
    actual = {
        "settings": {each.opts[0].lstrip("-") for each in up.params},
        "addons": set(addons.installed_addons()),
        "files": set(SAVED),
        "keys": set(re.findall(r'b"(/wherry/[^"]+)"', sources)),
    }
    for column, names in actual.items():
        declared = [name for each in FEATURES for name in getattr(each, column).split()]
        assert sorted(declared) == sorted(names), "see machine/step_back/stateful_features.py"


def test_each_setting_names_its_first_release():
    texts = released.texts(released.LAST, "docs/flags.md", "pyproject.toml")
    release = InstalledRelease(re.findall(r'(?m)^version = "(.*)"', texts["pyproject.toml"])[0])
    assert (release.version, released.LAST[:8]) == (NEIGHBOUR.version, NEIGHBOUR.revision)
    section = re.findall(r"(?ms)^##+ [^\n]*wherry up\b(.*?)^##", texts["docs/flags.md"])[0]
    known = {name for name, each in BY_SETTING.items() if not each.is_missing_in(release)}
    of_all_processes = {"config", "log-level", "log-format", "health-port"}
    assert known - of_all_processes == set(re.findall(r"(?m)^\| `--([\w-]+)", section))


def test_only_an_object_with_volumes_keeps_its_status():
    def owned(uid, owner, **fields):
        return {
            "metadata": {"uid": uid, "namespace": "a", "ownerReferences": [{"uid": owner}]},
            **fields,
        }

    def cluster(primary):
        custom = {"apiVersion": "example.com/v1", "status": {"primary": primary}}
        mounts = {"volumes": [{"persistentVolumeClaim": {"claimName": "wal"}}, {"emptyDir": {}}]}
        return {
            **{f"example.com/certs/a/{n:02}": owned(f"c{n}", "", **custom) for n in range(12)},
            "example.com/databases/a/db": owned("db", "pod", **custom),
            "statefulsets/a/db": owned("set", "db", apiVersion="apps/v1", status=primary),
            "pods/a/db-0": owned("pod", "set", spec=mounts),
        }

    assert not plan_restore(cluster("db-1"), cluster("db-1")).consequences
    plan = plan_restore(cluster("db-1"), cluster("db-2"))
    _, first, *_, last = format_plan(plan, whole=False)
    now, then = (
        StoreState(
            {
                key: summarize_object(f"/registry/{key}", b"", orjson.dumps(body))
                for key, body in cluster(primary).items()
            }
        )
        for primary in ("db-2", "db-1")
    )
    assert statuses_to_keep(now, then) == {"example.com/databases/a/db": b'{"primary":"db-2"}'}
    assert first == "  reverted: status of example.com/certs/a/00"
    assert "and 3 more" in last
    assert plan.needs_consent


def test_restore_plan_tells_two_objects_of_one_name_apart():
    key = "serviceaccounts/a/ci"
    assert format_plan(plan_restore({key: stored()}, {key: stored("2")}))[1:] == [
        f"  access returns: {key}; the deleted one of that name, with another uid",
        f"  lost: {key}; the one created since",
    ]


def test_a_restore_keeps_who_has_the_shared_address_now():
    key = "configmaps/kube-system/wherry-ingress-addresses"
    record = stored()
    record["metadata"]["annotations"] = {"wherry.io/shared-address-of": "Gateway/home/external"}
    now = store_of({key: record})
    for saved in (store_of({}), store_of({key: stored()})):
        _, (write,) = edit_store(saved, kept_addresses(now, saved), {}, EncryptionPolicy())
        assert json.loads(write.value) == record
    other_cluster = store_of({"namespaces/kube-system": stored(uid="other")})
    assert kept_addresses(now, other_cluster) == kept_addresses(None, now) == {}
