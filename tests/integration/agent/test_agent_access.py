"""Port 10250 with a ServiceAccount's token, as Prometheus and metrics-server use it."""

import http.client
from contextlib import closing

from support.clusters.hollow import HollowCluster
from support.waiting import until

RBAC = "/apis/rbac.authorization.k8s.io/v1"


def test_rbac_authorizes_each_agent_route(hollow: HollowCluster, namespace: str) -> None:
    def get(path: str, token: str) -> int:
        port = hollow.ports["agent"]
        tls = hollow.tls(None)
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=tls)) as agent:
            agent.request(
                "GET", path, headers={"Authorization": f"Bearer {token}"} if token else {}
            )
            with agent.getresponse() as answer:
                return answer.status

    named = {"metadata": {"name": namespace}}
    accounts = f"/api/v1/namespaces/{namespace}/serviceaccounts"
    rule = {"apiGroups": [""], "resources": ["nodes/metrics", "nodes/proxy"], "verbs": ["get"]}
    binding = {
        "roleRef": {"kind": "ClusterRole", "name": namespace},
        "subjects": [{"kind": "ServiceAccount", "name": namespace, "namespace": namespace}],
    }
    made = {
        accounts: named,
        f"{RBAC}/clusterroles": {**named, "rules": [rule]},
        f"{RBAC}/clusterrolebindings": {**named, **binding},
    }
    for path, body in made.items():
        assert hollow.ask(path, method="POST", body=body)[0] == 201
    _, request = hollow.ask(f"{accounts}/{namespace}/token", method="POST", body={"spec": {}})
    token = request["status"]["token"]
    until(lambda: get("/metrics", token) == 200, "the role's effect", timeout_s=90)
    wanted = {
        "/metrics/resource": 200,
        "/metrics/cadvisor": 200,
        "/metrics/probes": 200,
        "/configz": 200,
        "/pods": 200,
        "/stats/summary": 403,
        "/%73tats/summary": 403,
        f"/exec/{namespace}/p/c": 403,
    }
    assert {path: get(path, token) for path in wanted} == wanted
    assert [get("/metrics", bad) for bad in ("", "wrong", "a b", "\xff")] == [401] * 4

    def through_api_server(route: str, **headers: str) -> int:
        node = hollow.ask("/api/v1/nodes")[1]["items"][0]["metadata"]["name"]
        port = hollow.ports["secure"]
        tls = hollow.tls(None)
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=tls)) as server:
            headers["Authorization"] = f"Bearer {token}"
            server.request("GET", f"/api/v1/nodes/{node}/proxy/{route}", headers=headers)
            with server.getresponse() as answer:
                return answer.status

    assert through_api_server("pods") == 200
    for route in ("exec/a/p/c", "attach/a/p/c", "portForward/a/p", "dial/a/p"):
        assert through_api_server(route, Connection="Upgrade", Upgrade="websocket") == 403
    for path in made:
        hollow.ask(f"{path}/{namespace}", method="DELETE")
