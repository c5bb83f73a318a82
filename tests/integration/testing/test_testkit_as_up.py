"""One suite, on a cluster of the test kit and on `wherry up`: both must behave alike."""

import base64
import secrets

import pytest

from support.clusters.kit import deployment, named
from wherry.api.errors import ConflictError, ForbiddenError, NotFoundError
from wherry.testing import Client, Cluster


@pytest.fixture(params=["kit", "up"])
def client(request):
    if request.param == "kit":
        found = request.getfixturevalue("template").fork()
    else:
        found = Client(request.getfixturevalue("hollow").kubeconfig)
    with found:
        yield found


@pytest.fixture
def ns(client):
    name = f"t-{secrets.token_hex(3)}"
    client.apply(named("Namespace", name))
    yield name
    client.delete(f"ns/{name}")


def managers(obj):
    return {(m["manager"], m.get("subresource", "")) for m in obj["metadata"]["managedFields"]}


def test_deployment_runs_has_logs_and_its_deletion_cascades_to_pods(client, ns):
    service = named("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})
    client.apply(deployment("web", 2), service, namespace=ns)
    web = client.wait("deploy/web", "condition=Available", namespace=ns)
    pods = client.wait("pods", "condition=Ready", namespace=ns)
    client.wait("endpointslices", lambda found: len(found[0]["endpoints"] or ()) == 2, namespace=ns)
    name = pods[0]["metadata"]["name"]

    assert client.logs(name, namespace=ns) == f"hollow container app of pod {ns}/{name}\n"
    assert managers(web) >= {("wherry-test", ""), ("kube-controller-manager", "status")}
    assert managers(pods[0]) == {("kube-controller-manager", ""), ("hollow-nodes", "status")}

    client.delete("deploy/web", namespace=ns)
    client.wait("pods", "delete", namespace=ns)


def test_an_autoscaler_scales_and_then_owns_the_replicas(client, ns):
    web = deployment("web", load="1", resources={"requests": {"cpu": "500m"}})
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {"scaleTargetRef": target, "maxReplicas": 2, "targetCPUUtilizationPercentage": 50}
    client.apply(web, namespace=ns)
    client.wait("deploy/web", "condition=Available", namespace=ns)
    client.apply(named("HorizontalPodAutoscaler", "web", "autoscaling/v1", spec=spec), namespace=ns)
    if isinstance(client, Cluster):
        client.advance(60)
    client.wait("deploy/web", lambda it: it["spec"]["replicas"] == 2, namespace=ns, timeout=180)

    path = f"/apis/apps/v1/namespaces/{ns}/deployments/web?fieldManager=other"
    with pytest.raises(ConflictError, match='"kube-controller-manager" with subresource "scale"'):
        client.request("PATCH", path, web, content_type="application/apply-patch+yaml")


def test_a_claim_is_bound_for_its_pod(client, ns):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    web = deployment("web")
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    web["spec"]["template"]["spec"]["volumes"] = [volume]
    client.apply(named("PersistentVolumeClaim", "data", spec=claim), web, namespace=ns)
    client.wait("pvc/data", lambda it: it["status"]["phase"] == "Bound", namespace=ns)
    client.wait("deploy/web", "condition=Available", namespace=ns)


def test_a_service_account_has_a_token_and_no_rights(client, ns):
    secret = named("Secret", "token", type="kubernetes.io/service-account-token")
    secret["metadata"]["annotations"] = {"kubernetes.io/service-account.name": "default"}
    client.apply(secret, namespace=ns)
    data = client.wait("secret/token", lambda it: it["data"]["token"], namespace=ns)["data"]
    review = {"spec": {"token": base64.b64decode(data["token"]).decode()}}
    user = client.request("POST", "/apis/authentication.k8s.io/v1/tokenreviews", review)["status"][
        "user"
    ]
    asked = {"user": user["username"], "resourceAttributes": {"verb": "list", "resource": "pods"}}
    access = client.request(
        "POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": asked}
    )

    assert user["username"] == f"system:serviceaccount:{ns}:default"
    assert not access["status"]["allowed"]
    root = client.get("cm/kube-root-ca.crt", namespace=ns)["data"]["ca.crt"]
    assert base64.b64decode(data["ca.crt"]).decode() == root


def test_quota_is_enforced_and_namespace_deletion_removes_its_content(client):
    name = f"t-{secrets.token_hex(3)}"
    quota = named("ResourceQuota", "few", spec={"hard": {"secrets": "0"}})
    client.apply(quota, named("Namespace", name), namespace=name)
    client.wait("quota/few", lambda it: it["status"]["used"], namespace=name)
    with pytest.raises(ForbiddenError, match="exceeded quota"):
        client.apply(named("Secret", "one"), namespace=name)

    client.delete(f"ns/{name}")
    client.wait(f"ns/{name}", "delete", timeout=180)
    with pytest.raises(NotFoundError):
        client.get("quota/few", namespace=name)
