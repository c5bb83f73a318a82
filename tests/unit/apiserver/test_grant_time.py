"""Since when a user has had a right."""

import pytest

from wherry.apiserver.access.authorization.grant_time import (
    RbacVersion,
    granted_since,
    index_versions,
)
from wherry.apiserver.verbs import RequestAttributes, User


def role(since, *resources, **more):
    rule = {"apiGroups": [""], "resources": list(resources), "verbs": ["get"], **more}
    return RbacVersion("role", since, {"metadata": {"name": "reader"}, "rules": [rule]})


def binding(since, key="a"):
    body = {
        "metadata": {"name": key},
        "roleRef": {"kind": "ClusterRole", "name": "reader"},
        "subjects": [{"kind": "User", "name": "ann"}],
    }
    return RbacVersion(key, since, body)


def deleted(since, key="a"):
    return RbacVersion(key, since, None)


def held_since(versions, resource="pods", name=""):
    asked = RequestAttributes("get", resource=resource, namespace="shop", name=name)
    return granted_since([index_versions(versions)], User("ann", ()), asked)


def test_right_dates_from_the_version_of_the_role_that_added_it():
    versions = [role(1, "pods"), binding(2), role(5, "pods", "services")]
    assert [held_since(versions, each) for each in ("pods", "services", "secrets")] == [2, 5, None]


def test_rule_with_resource_names_gives_a_right_only_to_those_objects():
    versions = [role(1, "pods", resourceNames=["web"]), binding(2)]
    assert [held_since(versions, name=each) for each in ("web", "db", "")] == [2, None, None]


@pytest.mark.parametrize(
    ("bindings", "since"),
    [
        pytest.param([binding(2), deleted(4)], None, id="revoked"),
        pytest.param([binding(2), deleted(4), binding(6)], 6, id="granted again"),
        pytest.param([binding(2), binding(3, "b"), deleted(4)], 2, id="taken over"),
    ],
)
def test_right_dates_from_its_last_break(bindings, since):
    assert held_since([role(1, "pods"), *bindings]) == since
