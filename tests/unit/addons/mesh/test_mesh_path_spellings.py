"""An AuthorizationPolicy's paths, against the ways in which applications read a path."""

import re

import orjson
import pytest

from support.network.path_readings import READINGS, generated_targets, is_below
from support.objects.mesh import obj
from wherry.addons.mesh.matching import MeshRequest, normalize_path, policy_matches
from wherry.addons.mesh.security_policy import translate_to_rbac
from wherry.addons.mesh.views import AUTHORIZATION_POLICY, IstioObject

# Envoy refuses the others before it asks a policy.
PATHS = [
    normalize_path(each, merge_slashes=True)
    for each in generated_targets(1500)
    if not re.search(r"(?i)%2f|%5c|[#\té]", each)
]
CASES = [
    # the value, the paths that it stands for, and one that is outside it on every application
    ("/admin", lambda path: path == "/admin", "/admin/x"),
    ("/admin*", lambda path: path.startswith("/admin"), "/share;admin"),
    ("/share/admin/*", lambda path: path.startswith("/share/admin/"), "/share/administration"),
    ("*.php", lambda path: path.endswith(".php"), "/a.php/b"),
]


def passes(action, field, value):
    spec = {"action": action, "rules": [{"to": [{"operation": {field: [value]}}]}]}
    raw = orjson.dumps(obj("AuthorizationPolicy", "a", spec))
    (rule,) = translate_to_rbac(IstioObject.decode(AUTHORIZATION_POLICY, raw), http=True).values()
    return lambda path: policy_matches(rule, MeshRequest(path=path)) == (action == "ALLOW")


def misread(is_passed, is_protected):
    suspects = (path for path in PATHS if any(is_protected(f(path)) for f in READINGS.values()))
    return list(filter(is_passed, suspects))


@pytest.mark.parametrize(("action", "field"), [("DENY", "paths"), ("ALLOW", "notPaths")])
def test_a_path_that_keeps_callers_out_covers_every_reading(action, field):
    for value, is_protected, other in CASES:
        is_passed = passes(action, field, value)
        assert misread(is_passed, is_protected) == [], value
        assert is_passed(other)
    assert not passes(action, field, "/a@b/é")("/A%40b/%C3%89")


@pytest.mark.parametrize(("action", "field"), [("ALLOW", "paths"), ("DENY", "notPaths")])
def test_a_path_that_lets_callers_in_leads_nowhere_else(action, field):
    for value, is_protected, usual in (
        ("/share/*", lambda path: not is_below(path, "/share"), "/share/a;b"),
        ("*.css", lambda path: not path.endswith(".css"), "/a/b.css"),
    ):
        is_passed = passes(action, field, value)
        assert misread(is_passed, is_protected) == [], value
        assert is_passed(usual)
