"""ReferenceGrants, and the bound on the length of what an Ingress may contain."""

from types import SimpleNamespace

import msgspec
import pytest

from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.input_validation import require_match
from wherry.api import kinds as k
from wherry.api.gateway import GATEWAY, HTTP_ROUTE, Reference, ReferenceGrant

FROM = {"group": HTTP_ROUTE.group, "kind": "HTTPRoute", "namespace": "shop"}
TO = {"group": "", "kind": "Service"}


@pytest.mark.parametrize(
    ("namespace", "source", "target", "is_permitted"),
    [
        ("backend", FROM, TO, True),
        ("backend", FROM, TO | {"name": "web"}, True),
        ("backend", FROM, TO | {"name": "db"}, False),
        ("backend", FROM, TO | {"kind": "Secret"}, False),
        ("backend", FROM | {"namespace": "other"}, TO, False),
        ("backend", FROM | {"kind": GATEWAY.kind}, TO, False),
        ("shop", FROM, TO, False),
    ],
)
def test_reference_grant_permits_only_the_namespace_kinds_and_name_that_it_lists(
    namespace, source, target, is_permitted
):
    grant = {"metadata": {"namespace": namespace}, "spec": {"from": [source], "to": [target]}}
    cluster = SimpleNamespace(grants={"grant": msgspec.convert(grant, ReferenceGrant)})
    backend = Reference(namespace="backend", name="web")
    assert (
        IngressClusterView.permits_reference(cluster, HTTP_ROUTE, "shop", k.SERVICE, backend)
        == is_permitted
    )


def test_value_may_have_4096_characters():
    assert require_match("a" * 4096, "a+", "a name")
    with pytest.raises(ValueError, match="is not a name"):
        require_match("a" * 4097, "a+", "a name")
