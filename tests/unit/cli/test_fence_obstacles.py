"""What keeps `wherry user add` from fencing a namespace that is in use."""

import pytest

from wherry.api import kinds
from wherry.cli.user.fence_obstacles import KINDS, fence_obstacles

PLAIN = {"containers": [{"name": "c", "image": "i"}]}
ON_HOST = PLAIN | {"hostPID": True}
ROBOT = {"kind": "ServiceAccount", "name": "robot", "namespace": "shop"}


def named(**fields):
    return {"metadata": {"name": "a"}, **fields}


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ({kinds.POD: [named(spec=PLAIN)] * 16}, []),
        ({kinds.POD: [named(spec=ON_HOST)]}, ["pod/a: host namespaces"]),
        ({kinds.POD: [named(spec=ON_HOST, status={"phase": "Succeeded"})]}, []),
        (
            {kinds.DEPLOYMENT: [named(spec={"replicas": 0, "template": {"spec": ON_HOST}})]},
            ["deployment/a: host namespaces"],
        ),
        (
            {kinds.POD: [named(spec=PLAIN | {"priorityClassName": "system-node-critical"})]},
            ["pod/a: system-node-critical"],
        ),
        (
            {kinds.POD: [named(spec=PLAIN)] * 17},
            ["limits.memory: it needs 8704Mi, and a fence allows 8Gi"],
        ),
        ({kinds.SERVICE: [named(spec={"externalIPs": ["192.0.2.1"]})]}, ["service/a: externalIPs"]),
        (
            {kinds.SERVICE: [named(spec={"type": "LoadBalancer"})]},
            ["services.loadbalancers: it needs 1, and a fence allows 0"],
        ),
    ],
)
def test_objects_that_do_not_fit_are_named(objects, expected):
    assert fence_obstacles("shop", {kind: [] for kind in KINDS} | objects, [], 0) == expected


def test_account_with_rights_outside_its_namespace_is_named():
    bindings = [
        {
            "kind": "RoleBinding",
            "metadata": {"name": "a", "namespace": "shop"},
            "subjects": [ROBOT],
        },
        {"kind": "ClusterRoleBinding", "metadata": {"name": "b"}, "subjects": [ROBOT]},
    ]
    assert fence_obstacles("shop", {kind: [] for kind in KINDS}, bindings, 0) == [
        "serviceaccount/robot: has rights elsewhere, by clusterrolebinding/b"
    ]
