"""What the Node authorizer lets the node n1 do, and why it refuses the rest."""

import pytest

from wherry.api.objects import loaded_images
from wherry.apiserver.access.authorization.node import (
    OWN_CSI_NODE,
    OWN_LEASE,
    authorize_node,
    node_name_of_user,
)
from wherry.apiserver.access.authorization.pod_references import (
    CLAIMS,
    pod_references,
    used_resources,
    volume_references,
)
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.pod import MIRROR

ALLOWED = None
NO_OPINION = ""
OWN = "spec.nodeName=n1"
LEASES = "leases.coordination.k8s.io"
SLICES = "resourceslices.resource.k8s.io"
CSI_NODES = "csinodes.storage.k8s.io"


@pytest.mark.parametrize(
    ("verb", "resource", "key", "fields", "refusal"),
    [
        ("list", "services", "", "", ALLOWED),
        ("delete", "services", "ns/a", "", NO_OPINION),
        ("get", "deployments.apps", "ns/n1", "", NO_OPINION),
        ("get", "secrets", "ns/mounted", "", ALLOWED),
        ("get", "secrets", "kube-system/wherry-registries", "", ALLOWED),
        ("get", "configmaps", "kube-system/wherry-loaded-images", "", ALLOWED),
        ("patch", "configmaps", "kube-system/wherry-loaded-images", "", NO_OPINION),
        (
            "get",
            "secrets",
            "ns/other",
            OWN,
            "no relationship found between node 'n1' and this object",
        ),
        ("get", "secrets", "mounted", "", "can only read namespaced object of this type"),
        ("list", "secrets", "ns/", OWN, "No Object name found"),
        ("get", "persistentvolumes", "mounted", "", ALLOWED),
        ("list", "pods", "", OWN, ALLOWED),
        (
            "list",
            "pods",
            "",
            "spec.nodeName=n2",
            "can only list/watch pods with spec.nodeName field selector",
        ),
        ("get", "nodes", "n1", "", ALLOWED),
        ("get", "nodes", "n2", "", "node 'n1' cannot read 'n2', only its own Node object"),
        ("list", "nodes", "", "", "node 'n1' cannot read all nodes, only its own Node object"),
        ("delete", "nodes", "n1", "", NO_OPINION),
        ("update", LEASES, "kube-node-lease/n1", "", ALLOWED),
        ("create", LEASES, "kube-node-lease/", "", ALLOWED),
        ("update", LEASES, "kube-node-lease/n2", "", OWN_LEASE),
        (
            "get",
            LEASES,
            "kube-system/n1",
            "",
            'can only access leases in the "kube-node-lease" system namespace',
        ),
        (
            "list",
            LEASES,
            "kube-node-lease/n1",
            "",
            "can only get, create, update, patch, or delete a node lease",
        ),
        ("update", CSI_NODES, "n1", "", ALLOWED),
        ("update", CSI_NODES, "n2", "", OWN_CSI_NODE),
        ("watch", CSI_NODES, "n1", "", NO_OPINION),
        ("list", SLICES, "", OWN, ALLOWED),
        (
            "list",
            SLICES,
            "",
            "",
            "can only list/watch/deletecollection resourceslices with nodeName field selector",
        ),
    ],
)
def test_node_reaches_only_its_own_objects(verb, resource, key, fields, refusal):
    resource, _, group = resource.partition(".")
    namespace, _, name = key.rpartition("/")
    request = RequestAttributes(
        verb, group, resource=resource, namespace=namespace, name=name, fields=fields
    )
    decision = authorize_node("n1", request, lambda _, reference: reference[2] == "mounted")
    assert decision.allowed == (refusal is ALLOWED)
    assert decision.reason == (refusal or "")


@pytest.mark.parametrize(("verb", "allowed"), [("get", True), ("post", False)])
def test_node_may_only_download_loaded_images(verb, allowed):
    request = RequestAttributes(verb, path=loaded_images.PATH)
    assert authorize_node("n1", request, lambda *_: False).allowed == allowed


@pytest.mark.parametrize(
    ("user", "node"),
    [
        (User("system:node:n1", ("system:nodes",)), "n1"),
        (User("system:node:n1"), ""),
        (User("n1", ("system:nodes",)), ""),
    ],
)
def test_node_identity_needs_both_the_user_name_and_the_group(user, node):
    assert node_name_of_user(user) == node


def pod(**annotations):
    volumes = [{"name": "a", "secret": {"secretName": "s"}}, {"name": "tmp", "ephemeral": {}}]
    meta = {"namespace": "ns", "name": "p", "annotations": annotations}
    return {"metadata": meta, "spec": {"volumes": volumes, "serviceAccountName": ""}}


def test_mirror_pod_gives_its_node_access_to_nothing_else():
    assert {name for _, _, name in pod_references(pod())} - {""} == {"p", "s", "p-tmp"}
    assert pod_references(pod(**{MIRROR: "1"})) == {("pods", "ns", "p")}
    assert used_resources(pod()) == {"secrets", CLAIMS}


def test_volume_and_its_secrets_are_readable_only_through_the_pvc_in_its_claim_ref():
    spec = {
        "claimRef": {"namespace": "ns", "name": "c"},
        "csi": {"nodeStageSecretRef": {"namespace": "drivers", "name": "s"}},
        "capacity": {"secretRef": "1"},
    }
    volume = {"metadata": {"name": "v"}, "spec": spec}
    assert volume_references(volume, (CLAIMS, "ns", "c")) == {
        ("persistentvolumes", "", "v"),
        ("secrets", "drivers", "s"),
    }
    assert volume_references(volume, (CLAIMS, "other", "c")) == set()
