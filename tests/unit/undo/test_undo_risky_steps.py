"""The reasons that a plan gives for asking for `--allow access`, and steps that need none."""

import pytest

from support.objects.undo import DATABASE, obj, ref
from wherry.api import kinds as k
from wherry.api.kinds import Kind
from wherry.api.volumes import backup
from wherry.pki import node_record
from wherry.undo.risky_steps import describe_widened_access, subject_user_name
from wherry.undo.user_written_fields import TOKEN

MESH = Kind("security.istio.io", "v1", "AuthorizationPolicy", "authorizationpolicies")
WEB = [{"ports": [{"port": 80}]}]
INHERITS = {"notes": {backup.INHERIT: "true"}}
FENCED = {"labels": {"wherry.io/fenced": "true"}}


def policy(*types, **rules):
    return {"spec": {"policyTypes": types, **rules}}


def reason(kind, old, new):
    before = None if old is None else obj(ref(kind), **old)
    return describe_widened_access(ref(kind), before, obj(ref(kind), **new), is_isolated=True)


@pytest.mark.parametrize(
    ("kind", "old", "new", "expected"),
    [
        (
            k.NETWORK_POLICY,
            None,
            policy("Egress", egress=WEB),
            "may allow traffic that other NetworkPolicies block",
        ),
        (
            k.NETWORK_POLICY,
            policy("Ingress", egress=WEB),
            policy("Ingress", "Egress", egress=WEB),
            "may allow egress that is blocked now",
        ),
        (
            k.RESOURCE_QUOTA,
            {"spec": {"hard": {"pods": "1"}}},
            {"spec": {"hard": {"pods": "1"}, "scopes": ["BestEffort"]}},
            "changes the quota's scopes",
        ),
        (
            MESH,
            {"spec": {"action": "DENY"}},
            {"spec": {}},
            "changes which requests the mesh accepts",
        ),
    ],
)
def test_reason_names_the_protection_that_ends(kind, old, new, expected):
    assert reason(kind, old, new) == expected


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        (k.ROLE, {}, {"labels": {"a": "b"}}),
        (k.SECRET, None, {"type": "Opaque"}),
        (k.SECRET, {"type": TOKEN}, {"type": TOKEN}),
        (MESH, {"spec": {}}, {"spec": {}, "labels": {"a": "b"}}),
        (DATABASE, {"spec": {"a": 1}}, {"spec": {"a": 2}}),
        (k.LIMIT_RANGE, {"spec": {}}, {"spec": {}, "labels": {"a": "b"}}),
        (k.NAMESPACE, FENCED | INHERITS, FENCED | INHERITS),
    ],
)
def test_step_that_gives_no_access_needs_no_consent(kind, old, new):
    assert not reason(kind, old, new)


@pytest.mark.parametrize(
    ("subject", "user"),
    [
        ({"kind": "ServiceAccount", "namespace": "wherry-users", "name": "bob"}, "bob"),
        ({"kind": "ServiceAccount", "namespace": "shop", "name": "bob"}, ""),
        ({"kind": "User", "name": "system:serviceaccount:wherry-users:bob"}, "bob"),
        ({"kind": "Group", "name": "system:serviceaccount:wherry-users:bob"}, ""),
        ({"kind": "User", "name": "bob"}, ""),
    ],
)
def test_subject_names_a_user_of_wherry_user_add_only_by_its_service_account(subject, user):
    assert subject_user_name(subject) == user


RECORD = {"labels": {node_record.LABEL: "true"}}
JOINED = {node_record.NOT_BEFORE: "2027-01-01T00:00:00Z"}
JOINED_AGAIN = {node_record.NOT_BEFORE: "2027-01-02T00:00:00Z"}
REMOVED = {node_record.REMOVED: "2027-01-03T00:00:00Z"}


@pytest.mark.parametrize(
    ("old", "new", "readmits"),
    [
        (JOINED | REMOVED, JOINED, True),
        (JOINED_AGAIN, JOINED, True),
        (JOINED, JOINED_AGAIN, False),
        (JOINED | {"proxy": "true"}, JOINED, False),
        (JOINED_AGAIN, JOINED | REMOVED, False),
    ],
)
def test_node_record_needs_consent_if_it_accepts_revoked_certificates(old, new, readmits):
    found = reason(k.CONFIG_MAP, RECORD | {"data": old}, RECORD | {"data": new})
    assert found == ("makes a node's certificates valid again" if readmits else "")


@pytest.mark.parametrize(("kind", "marks"), [(k.CONFIG_MAP, {}), (DATABASE, RECORD)])
def test_only_a_config_map_with_the_label_is_a_node_record(kind, marks):
    assert not reason(kind, marks | {"data": JOINED | REMOVED}, marks | {"data": JOINED})
