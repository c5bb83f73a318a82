"""`wherry why` on a refusal in a pod's output, beside a ClusterRoleBinding that misses its
account.
"""

import pytest

from support.controllers import why_objects as o
from support.controllers.why_questions import made, pod
from wherry.api.objects import ObjectMeta
from wherry.explain.observe.rbac_denial import explain_rbac_denial
from wherry.explain.pods.container_spec_lookup import ContainerManifest

LINE = (
    'User "system:serviceaccount:shop:dns" cannot list resource "services" in API group "" at the '
    "cluster scope"
)


@pytest.mark.parametrize("subject_exists", [False, True])
def test_a_binding_is_named_only_if_its_own_subject_is_missing(subject_exists: bool) -> None:
    subject = {"kind": "ServiceAccount", "name": "dns", "namespace": "default"}
    objects = [
        pod("dns", serviceAccountName="dns"),
        made(
            "ClusterRole",
            "view",
            rules=[{"verbs": ["list"], "resources": ["services"], "apiGroups": [""]}],
        ),
        made(
            "ClusterRoleBinding",
            "viewer",
            roleRef={"kind": "ClusterRole", "name": "view"},
            subjects=[subject],
        ),
    ]
    if subject_exists:
        objects.append(made("ServiceAccount", "dns", meta={"namespace": "default"}))
    manifest = ContainerManifest.from_pod(
        ObjectMeta(name="dns", namespace="shop"), "main", o.reader(*objects)
    )
    found = explain_rbac_denial(LINE, manifest)
    assert found is not None
    assert ("clusterrolebinding/viewer" in found[0]) != subject_exists
    assert found[1].fix is None
