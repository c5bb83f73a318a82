"""Broken situations from public questions, rebuilt with manifests of our own.

`thread` is an address below https://github.com/, and the credit for its situation. They were found
by searches for symptoms, before `wherry why` was changed for them; those were kept whose cause can
be told from the thread and can be made with API objects. The causes are model-labelled.

Each situation has the namespace of its name, so that one cluster holds them all.
"""

from dataclasses import dataclass
from typing import Any

from wherry.api.kinds import Kind
from wherry.explain.references import GATEWAY, GATEWAY_CLASS, HTTP_ROUTE
from wherry.testing import Cluster

Json = dict[str, Any]
_VERSIONS = {
    "apps/v1": "Deployment ReplicaSet StatefulSet",
    "apiextensions.k8s.io/v1": "CustomResourceDefinition",
    "rbac.authorization.k8s.io/v1": "Role RoleBinding ClusterRole ClusterRoleBinding",
    "apiregistration.k8s.io/v1": "APIService",
    "policy/v1": "PodDisruptionBudget",
    "batch/v1": "Job CronJob",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "storage.k8s.io/v1": "StorageClass",
    "networking.k8s.io/v1": "Ingress IngressClass NetworkPolicy",
    "gateway.networking.k8s.io/v1": "HTTPRoute Gateway GatewayClass",
    "admissionregistration.k8s.io/v1": "ValidatingWebhookConfiguration",
}


@dataclass(frozen=True)
class Question:
    """`objects` are applied at once and `later` after ten minutes; `names` is the true cause.

    `ask` has the arguments of `wherry why`. All words of `names` must be in the answer.
    """

    name: str
    thread: str
    cause: str
    ask: str
    names: tuple[str, ...]
    objects: list[Json]
    later: tuple[Json, ...] = ()


def made(
    kind: str, name: str, spec: Json | None = None, meta: Json | None = None, **more: Any
) -> Json:
    version = next((v for v, kinds in _VERSIONS.items() if kind in kinds.split()), "v1")
    head = {"apiVersion": version, "kind": kind, "metadata": {"name": name, **(meta or {})}}
    return head | ({"spec": spec} if spec is not None else {}) | more


def template(app: str, port: int = 0, hollow: Json | None = None, **spec: Any) -> Json:
    ports = {"ports": [{"containerPort": port}]} if port else {}
    container = {"name": "main", "image": spec.pop("image", app), **ports}
    notes = {f"wherry.io/hollow-{key}": value for key, value in (hollow or {}).items()}
    meta = {"labels": {"app": app}, "annotations": notes}
    return {"metadata": meta, "spec": {"containers": [container], **spec}}


def pod(name: str, port: int = 0, **spec: Any) -> Json:
    parts = template(name, port, **spec)
    return made("Pod", name, parts["spec"], parts["metadata"])


def workload(
    name: str, port: int = 0, *, kind: str = "Deployment", replicas: int = 1, **spec: Any
) -> Json:
    selector = {"matchLabels": {"app": name}}
    return made(
        kind,
        name,
        {"replicas": replicas, "selector": selector, "template": template(name, port, **spec)},
    )


def service(name: str, port: int = 80, target: int | str = 0, app: str = "", **spec: Any) -> Json:
    ports = [{"port": port, "targetPort": target or port}]
    return made("Service", name, {"selector": {"app": app or name}, "ports": ports, **spec})


def ingress(name: str, port: int = 80, **spec: Any) -> Json:
    backend = {"service": {"name": name, "port": {"number": port}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    return made("Ingress", name, {"rules": [{"http": {"paths": paths}}], **spec})


def route(name: str, gateway: str, port: int) -> Json:
    rules = [{"backendRefs": [{"name": name, "port": port}]}]
    return made("HTTPRoute", name, {"parentRefs": [{"name": gateway}], "rules": rules})


def claim(storage_class: str, **spec: Any) -> Json:
    size = {"resources": {"requests": {"storage": "1Gi"}}, "accessModes": ["ReadWriteOnce"]}
    return made(
        "PersistentVolumeClaim", "data", {"storageClassName": storage_class, **size, **spec}
    )


def volume(name: str, **spec: Any) -> Json:
    size = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
    source = {"hostPath": {"path": "/srv/data"}}
    return made("PersistentVolume", name, {"storageClassName": name, **size, **source, **spec})


def autoscaler(target: str) -> Json:
    ref = {"apiVersion": "apps/v1", "kind": "Deployment", "name": target}
    return made("HorizontalPodAutoscaler", "web", {"scaleTargetRef": ref, "maxReplicas": 3})


def job(**spec: Any) -> Json:
    return {"template": template("task", restartPolicy="Never", **spec)}


def policy(name: str, **spec: Any) -> Json:
    return made("NetworkPolicy", name, {"podSelector": {}, **spec})


MOUNTS = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
_HOST = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["replaced"]}
_READY = {"conditions": [{"type": "Ready", "status": "True"}]}
_ROOM = {"cpu": "4", "memory": "8Gi", "pods": "110"}
_HOOK = {
    "name": "check.example.com",
    "admissionReviewVersions": ["v1"],
    "sideEffects": "None",
    "clientConfig": {"service": {"namespace": "cron-webhook", "name": "checker"}},
    "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "cron-webhook"}},
    "rules": [
        {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    ],
}
_WITH_AGENT = [
    {"name": "main", "image": "web", "resources": {"requests": {"cpu": "100m"}}},
    {"name": "agent", "image": "agent"},
]
_LISTENERS = [{"name": "http", "port": 80, "protocol": "HTTP"}]
_STAGE = {"stage": "test"}

QUESTIONS = (
    Question(
        "node-away",
        "hystax/optscale/issues/568",
        "the only node that could take the pod is unreachable",
        "deployment/web",
        ("node/away has been unreachable",),
        [
            made(
                "Node",
                "away",
                {},
                {"labels": {"pool": "away"}},
                status={**_READY, "allocatable": _ROOM, "capacity": _ROOM},
            )
        ],
        (workload("web", nodeSelector={"pool": "away"}),),
    ),
    Question(
        "node-replaced",
        "kubernetes/kubernetes/issues/119967",
        "the claim's volume is tied to a node that was replaced",
        "statefulset/db",
        ("persistentvolume/on-old-node", "kubernetes.io/hostname", "replaced"),
        [
            volume(
                "on-old-node",
                nodeAffinity={"required": {"nodeSelectorTerms": [{"matchExpressions": [_HOST]}]}},
            ),
            claim("on-old-node"),
            service("db", clusterIP="None"),
            workload("db", kind="StatefulSet", volumes=MOUNTS),
        ],
    ),
    Question(
        "cloud-class",
        "kubernetes/kubernetes/issues/106040",
        "the StorageClass names a cloud's provisioner, which this cluster has not",
        "pvc/data",
        ("kubernetes.io/gce-pd",),
        [made("StorageClass", "fast", provisioner="kubernetes.io/gce-pd"), claim("fast")],
    ),
    Question(
        "no-consumer",
        "abstractinfrastructure/k8s-intro-tutorials/issues/5",
        "the class binds at the first pod, and no pod uses the claim",
        "pvc/data",
        ("first consumer",),
        [claim("local-path")],
    ),
    Question(
        "selector",
        "kubernetes/kubernetes/issues/7341",
        "the Service's selector differs from the pods' label",
        "service/shop",
        ("selector (app=shop)", "app=shop-controller"),
        [workload("shop-controller", 80), service("shop")],
    ),
    Question(
        "scaled-to-zero",
        "kubernetes/ingress-nginx/issues/1551",
        "the Deployment behind the Ingress is scaled to 0",
        "ingress/web",
        ("deployment/web is scaled to 0",),
        [workload("web", 80, replicas=0), service("web"), ingress("web", ingressClassName="edge")],
    ),
    Question(
        "no-class",
        "nginx/kubernetes-ingress/issues/533",
        "the Ingress names no class, so the controller leaves it alone",
        "ingress/web",
        ("names no IngressClass", "edge"),
        [
            made("IngressClass", "edge", {"controller": "example.com/edge"}),
            workload("web", 80),
            service("web"),
            ingress("web"),
        ],
    ),
    Question(
        "hpa-target",
        "united-manufacturing-hub/united-manufacturing-hub/issues/370",
        "scaleTargetRef names a Deployment that does not exist",
        "hpa/web",
        ("deployment/app-web does not exist",),
        [workload("web"), autoscaler("app-web")],
    ),
    Question(
        "pod-name",
        "canonical/microk8s/issues/948",
        "a pod has no name in DNS without hostname and subdomain",
        "--from pod/client --to web:80",
        ("pod/web", "hostname", "subdomain"),
        [pod("client"), pod("web", 80), service("all", app="web", clusterIP="None")],
    ),
    Question(
        "host-network",
        "kubernetes-sigs/kind/issues/3791",
        "a hostNetwork pod uses the node's DNS servers",
        "--from pod/client --to svc/web:80",
        ("hostNetwork", "ClusterFirstWithHostNet"),
        [pod("client", hostNetwork=True), pod("web", 80), service("web")],
    ),
    Question(
        "policy-labels",
        "ahmetb/kubernetes-network-policy-recipes/issues/24",
        "the policy's namespaceSelector asks for a label that only the pods have",
        "--from pod/client --to svc/web:80",
        ("networkpolicy/stage", "namespace policy-labels", "stage=test"),
        [
            made("Pod", "client", template("client")["spec"], {"labels": _STAGE}),
            pod("web", 80),
            service("web"),
            policy("stage", ingress=[{"from": [{"namespaceSelector": {"matchLabels": _STAGE}}]}]),
        ],
    ),
    Question(
        "restarts",
        "cilium/microscope/issues/54",
        "the command ends by itself after some minutes, and is started again",
        "pod/sleeper",
        ("exits with code 0",),
        [pod("sleeper", hollow={"run-seconds": "200"})],
    ),
    Question(
        "bad-command",
        "kubernetes/kubernetes/issues/15007",
        "the container's command does not exist",
        "pod/build",
        ("the command does not exist",),
        [pod("build", restartPolicy="Never", hollow={"exit-code": "127"})],
    ),
    Question(
        "access-mode",
        "kubernetes/kubernetes/issues/79867",
        "the volume offers only ReadWriteMany, and the claim asks for ReadWriteOnce",
        "deployment/db",
        ("persistentvolume/shared", "ReadWriteMany", "ReadWriteOnce"),
        [
            volume("shared", storageClassName="", accessModes=["ReadWriteMany"]),
            claim(""),
            workload("db", volumes=MOUNTS),
        ],
    ),
    Question(
        "job-account",
        "kubernetes/kubernetes/issues/100726",
        "the Job's ServiceAccount does not exist",
        "job/task",
        ("serviceaccount/runner does not exist",),
        [made("Job", "task", job(serviceAccountName="runner"))],
    ),
    Question(
        "cron-webhook",
        "kubernetes/kubernetes/issues/78796",
        "a failing webhook refuses the pods of a Job, which then blocks its CronJob",
        "cronjob/task",
        ("Forbid", "check.example.com"),
        [
            made("ValidatingWebhookConfiguration", "checker", webhooks=[_HOOK]),
            service("checker", 443),
            made(
                "CronJob",
                "task",
                {
                    "schedule": "* * * * *",
                    "concurrencyPolicy": "Forbid",
                    "jobTemplate": {"spec": job()},
                },
            ),
        ],
    ),
    Question(
        "hpa-request",
        "hyscale/hyscale/issues/200",
        "a second container has no CPU request",
        "hpa/web",
        ("missing request for cpu in container agent",),
        [workload("web", containers=_WITH_AGENT), autoscaler("web")],
    ),
    Question(
        "other-pods",
        "kubernetes/ingress-nginx/issues/3610",
        "the Service selects the pods of another program, which has not its targetPort",
        "ingress/gateway",
        ("8888", "app=discovery", "app=gateway"),
        [
            workload("gateway", 8888),
            workload("discovery", 8761),
            service("gateway", 80, 8888, app="discovery"),
            ingress("gateway", ingressClassName="edge"),
        ],
    ),
    Question(
        "route-port",
        "chr1sd/home-ops/issues/4",
        "the HTTPRoute names a port that the Service has not",
        "httproute/web",
        ("service/web has no port 80",),
        [
            made("GatewayClass", "edge", {"controllerName": "example.com/edge"}),
            made("Gateway", "edge", {"gatewayClassName": "edge", "listeners": _LISTENERS}),
            workload("web", 8080),
            service("web", 8080),
            route("web", "edge", 80),
        ],
    ),
    Question(
        "sysctl",
        "kubernetes/kubernetes/issues/72593",
        "nodes reject the pods for an unsafe sysctl",
        "deployment/web",
        ("SysctlForbidden", "net.core.somaxconn"),
        [],
        (
            workload(
                "web",
                securityContext={"sysctls": [{"name": "net.core.somaxconn", "value": "1024"}]},
            ),
        ),
    ),
    Question(
        "quota",
        "kubernetes/kubernetes/issues/96634",
        "a quota on requests refuses pods that have none",
        "deployment/web",
        ("failed quota: compute", "must specify requests.cpu"),
        [made("ResourceQuota", "compute", {"hard": {"requests.cpu": "2"}})],
        (workload("web"),),
    ),
    Question(
        "stuck-update",
        "bergerx/kubectl-status/issues/169",
        "a StatefulSet waits for its broken pod before it applies the repair",
        "statefulset/db",
        ("stops the update", "kubectl delete pod/db-0 -n stuck-update"),
        [
            service("db", clusterIP="None"),
            workload("db", kind="StatefulSet", image="does-not-exist/db"),
        ],
        (workload("db", kind="StatefulSet"),),
    ),
    Question(
        "no-gateway",
        "kubernetes-sigs/gateway-api/issues/4272",
        "the HTTPRoute names a Gateway that does not exist",
        "httproute/web",
        ("gateway/front does not exist",),
        [workload("web", 80), service("web"), route("web", "front", 80)],
    ),
    Question(
        "egress-dns",
        "kubernetes/kubernetes/issues/111869",
        "an egress policy allows the database, but not DNS",
        "--from pod/client --to svc/db:3306",
        ("networkpolicy/only-db", "DNS", "53"),
        [
            pod("client"),
            pod("db", 3306),
            service("db", 3306),
            policy("only-db", policyTypes=["Egress"], egress=[{"ports": [{"port": 3306}]}]),
        ],
    ),
    Question(
        "short-name",
        "ahmetb/kubernetes-network-policy-recipes/issues/7",
        "a short name finds only Services of the client's own namespace",
        "--from pod/client --to shop:80",
        ("shop.selector",),
        [pod("client")],
    ),
)


def definition(kind: Kind) -> Json:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": kind.group,
        "names": {"kind": kind.kind, "plural": kind.plural},
        "scope": "Namespaced" if kind.namespaced else "Cluster",
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    meta = {"annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}}
    return made("CustomResourceDefinition", kind.qualified, spec, meta)


def build(cluster: Cluster, questions: tuple[Question, ...]) -> None:
    """Bring all situations about."""
    cluster.apply([definition(kind) for kind in (GATEWAY_CLASS, GATEWAY, HTTP_ROUTE)])
    cluster.apply([made("Namespace", each.name) for each in questions])
    for node in (obj for each in questions for obj in each.objects if obj["kind"] == "Node"):
        cluster.apply(node)  # no agent answers for it, so it is unreachable after a minute
        status = {"status": node["status"]}
        cluster.patch(f"node/{node['metadata']['name']}", status, subresource="status")
    cluster.advance(90)
    for each in questions:
        if objects := [obj for obj in each.objects if obj["kind"] != "Node"]:
            cluster.apply(objects, namespace=each.name)
    cluster.advance(630)
    for each in questions:
        if each.later:
            cluster.apply(list(each.later), namespace=each.name)
    cluster.advance(15)
