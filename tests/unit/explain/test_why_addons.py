"""`wherry why` about Services of linked clusters, and about a mesh that is switched off."""

import pytest

from support.controllers import why_objects as o
from support.controllers.why_questions import made, policy
from wherry.api.kinds import POD, SERVICE
from wherry.api.objects.service import IMPORT_LABEL, derived_name
from wherry.control.explanation import Ref
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.packet import connection_trace
from wherry.explain.problem_scan import run_survey

NAME = "web.shop.svc.clusterset.local"
DERIVED = derived_name("web")
CLIENT = o.running("client", "10.244.1.5", "a")
WEB = o.running("web", "10.244.2.7", "b", 8080)
RBAC = {"apiVersion": "rbac.authorization.k8s.io/v1"}
ON = made("ClusterRole", "wherry:multicluster") | RBAC


def imported(*pods, peer=False):
    service, one = o.served(DERIVED, *pods, target=63001 if peer else 8080)
    service["metadata"]["labels"] = {IMPORT_LABEL: "web"}
    service["spec"].pop("selector")
    if peer:
        one["metadata"]["labels"]["multicluster.kubernetes.io/source-cluster"] = "east"
        one["endpoints"] = [{"addresses": ["10.244.2.0"]}]
    return [service, one]


def link(*, connected=True, node="b"):
    status = {
        "gateway": {"node": node},
        "report": {"node": node, "address": "10.244.2.0", "connected": connected},
        "peer": {"offers": [{"namespace": "shop", "service": "web", "port": 80}]},
        "imports": [
            {
                "service": "shop/web",
                "protocol": "TCP",
                "port": 80,
                "linkPort": 62000,
                "gatewayPort": 63001,
            }
        ],
        "conditions": [{"type": "Connected", "status": str(connected), "message": "no answer"}],
    }
    body = made("ClusterLink", "east", {"id": "0" * 16}, status=status)
    return body | {"apiVersion": "multicluster.wherry.io/v1alpha1"}


def egress(*blocks):
    rules = [
        {"ports": [{"port": 53, "protocol": "UDP"}]},
        {
            "to": [{"ipBlock": {"cidr": e}} for e in blocks],
            "ports": [{"port": 61000, "endPort": 65535}],
        },
    ]
    return policy("p", podSelector={}, policyTypes=["Egress"], egress=rules)


INVALID = made(
    "ServiceExport",
    "web",
    status={"conditions": [{"type": "Valid", "status": "False", "message": "it is headless"}]},
) | {"apiVersion": "multicluster.x-k8s.io/v1beta1"}
FAR = imported(peer=True)


@pytest.mark.parametrize(
    ("objects", "reason", "words"),
    [
        ([WEB, *imported(WEB)], "Delivered", "pod/web gets"),
        ([*FAR, link()], "OtherCluster", "node b sends it through clusterlink/east"),
        (
            [*FAR, link(), egress("198.18.0.0/15")],
            "NetworkPolicyDenies",
            "10.244.2.0 on TCP port 63001",
        ),
        ([*FAR, link(), egress("10.244.2.0/32")], "OtherCluster", ""),
        (
            [*FAR, link(node="a"), egress("10.244.2.0/32")],
            "NetworkPolicyDenies",
            "198.18.0.1 on TCP port 62000",
        ),
        ([*FAR, link(node="a"), egress("198.18.0.0/15")], "OtherCluster", ""),
        ([*FAR, link(connected=False)], "NotConnected", "no answer"),
        (
            [*imported(), link(connected=False)],
            "NoEndpoints",
            "clusterlink/east is not connected: no answer",
        ),
        ([], "NotImported", "multicluster is off"),
        ([ON], "NotImported", "has no ServiceImport web"),
        ([ON, INVALID], "NotImported", "serviceexport/web is not valid: it is headless"),
        ([ON, link()], "NotImported", "east exports it"),
    ],
)
def test_path_to_an_imported_service_ends_with_the_expected_reason(objects, reason, words):
    reader = o.reader(*o.NETWORK, CLIENT, *objects)
    last = connection_trace.trace_connection(reader, Ref(POD, "client", "shop"), NAME, 80).steps[-1]
    assert (last.reason, words in last.text) == (reason, True), last


def test_forbidden_cluster_links_are_reported_in_the_path():
    reader = o.reader(*o.NETWORK, CLIENT, *FAR, link(), forbidden=("ClusterLink",))
    found = connection_trace.trace_connection(reader, Ref(POD, "client", "shop"), NAME, 80)
    assert (found.state, found.steps[-1].reason) == ("waiting", "Forbidden")


def test_imported_service_without_selector_points_to_exporting_clusters():
    answer = explain_with_evidence(SERVICE, DERIVED, "shop", o.reader(*imported()))
    assert "wherry why -n shop service/web in the clusters that export it" in answer.helps


@pytest.mark.parametrize(("binding", "told"), [("wherry:mesh", []), ("other", ["pod/web"])])
def test_sidecar_label_with_the_mesh_disabled_is_a_problem(binding, told):
    pod = WEB | {"metadata": WEB["metadata"] | {"labels": {"wherry.io/sidecar": "true"}}}
    reader = o.reader(*o.NETWORK, CLIENT, pod, made("ClusterRoleBinding", binding) | RBAC)
    assert [each.answer.kubectl_name for each in run_survey(reader, "shop").problems] == told
    assert (explain_with_evidence(POD, "web", "shop", reader).reason == "MeshOff") == bool(told)
