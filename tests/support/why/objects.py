"""Situations whose cause is in the API's objects; they are played on Wherry and on Kubernetes."""

from collections.abc import Callable
from typing import Any

from support.controllers.why_questions import (
    MOUNTS,
    autoscaler,
    claim,
    definition,
    ingress,
    job,
    made,
    pod,
    policy,
    service,
    volume,
    workload,
)
from support.waiting import until
from support.why.play import Json, Situation, World
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, Kind
from wherry.api.times import parse_time
from wherry.testing.client import Client

NODES = [f"node-{number}" for number in range(7)]
WIDGET = Kind("example.test", "v1", "Widget", "widgets")
RBAC = "rbac.authorization.k8s.io"
HOST = "kubernetes.io/hostname"
SETTINGS = made("ConfigMap", "settings", data={"LOG_LEVEL": "info"})
EDGE = made("IngressClass", "edge", {"controller": "example.test/edge"})
_OF_WEB = {"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": HOST}
_APART = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [_OF_WEB]}}


def define_widgets(client: Client) -> None:
    client.request("POST", CUSTOM_RESOURCE_DEFINITION.path(), definition(WIDGET))
    until(lambda: WIDGET.group in str(client.request("GET", "/apis")), "the kind Widget")


def publish_addresses(client: Client) -> None:
    """Act as the controller of the IngressClass `edge`."""
    for each in client.get("ingresses", all_namespaces=True):
        meta = each["metadata"]
        status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
        if each["spec"].get("ingressClassName") == "edge" and each.get("status") != status:
            client.patch(
                f"ingress/{meta['name']}",
                {"status": status},
                namespace=meta["namespace"],
                subresource="status",
            )


def main(**fields: Any) -> dict[str, Any]:
    """Return the part of a pod's spec for one container with these fields."""
    return {"containers": [{"name": "main", "image": "web", **fields}]}


def using(name: str, **more: Any) -> dict[str, Any]:
    return main(envFrom=[{"configMapRef": {"name": name, **more}}])


def with_spec(obj: Json, **fields: Any) -> Json:
    return obj | {"spec": obj["spec"] | fields}


def labelled(obj: Json, **labels: str) -> Json:
    """Return a workload whose pods have just these labels."""
    template = obj["spec"]["template"] | {"metadata": {"labels": labels}}
    return with_spec(obj, selector={"matchLabels": labels}, template=template)


def applying(*objects: Json) -> Callable[[World, str], None]:
    return lambda world, namespace: world.apply(namespace, *objects)


def deleting(what: str) -> Callable[[World, str], None]:
    return lambda world, namespace: world.client.delete(what, namespace=namespace)


def on_node(number: int, change: Json, *objects: Json) -> Callable[[World, str], None]:
    """Return the step that patches a node, and then applies objects."""

    def then(world: World, namespace: str) -> None:
        world.client.patch(f"node/node-{number}", change)
        world.apply(namespace, *objects)

    return then


def pinned(number: int) -> dict[str, Any]:
    return {"nodeSelector": {HOST: f"node-{number}"}}


def binding(account: str, namespace: str) -> Json:
    subject = {"kind": "ServiceAccount", "name": account, "namespace": namespace}
    role = {"apiGroup": RBAC, "kind": "Role", "name": "reader"}
    return made("RoleBinding", "reader", roleRef=role, subjects=[subject])


def reader_of(resource: str, group: str = "") -> Json:
    return made(
        "Role",
        "reader",
        rules=[{"apiGroups": [group], "resources": [resource], "verbs": ["get", "list"]}],
    )


def cron(schedule: str, **spec: Any) -> Json:
    return made("CronJob", "task", {"schedule": schedule, "jobTemplate": {"spec": job()}, **spec})


def widget(name: str, ready: str, **more: Any) -> Json:
    condition = {
        "type": "Ready",
        "status": ready,
        "reason": "Checked",
        "message": "the database is not up",
        "lastTransitionTime": "2020-01-01T00:00:00Z",
    }
    status = {"conditions": [condition, {"type": "Upgrading", "status": "False", "reason": None}]}
    return {
        "apiVersion": WIDGET.api_version,
        "kind": WIDGET.kind,
        "metadata": {"name": name},
        "status": status,
        **more,
    }


def _own_a_deployment(world: World, namespace: str) -> None:
    uid = world.client.get("widget/db", namespace=namespace)["metadata"]["uid"]
    owner = {
        "apiVersion": WIDGET.api_version,
        "kind": WIDGET.kind,
        "name": "db",
        "uid": uid,
        "controller": True,
    }
    owned = workload("db", **using("nothing"))
    world.apply(namespace, owned | {"metadata": {"name": "db", "ownerReferences": [owner]}})


def _change_settings(world: World, namespace: str) -> None:
    """Change the ConfigMap until that is two seconds after the start; times have whole seconds."""
    (running,) = world.client.get("pods", namespace=namespace)
    started = parse_time(running["status"]["containerStatuses"][0]["state"]["running"]["startedAt"])

    def is_later() -> bool:
        world.tick()
        old = world.client.get("configmap/settings", namespace=namespace)["data"]["LOG_LEVEL"]
        new = world.client.patch(
            "configmap/settings", {"data": {"LOG_LEVEL": f"{old}+"}}, namespace=namespace
        )
        return (
            max(parse_time(each["time"]) for each in new["metadata"]["managedFields"]) > started + 2
        )

    until(is_later, "a later change")
    world.tick()


def _release(world: World, namespace: str) -> None:
    world.client.delete("pvc/data", namespace=namespace)
    world.apply(namespace, claim("released") | {"metadata": {"name": "again"}})


def _hook(namespace: str) -> Json:
    hook = {
        "name": "check.example.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"namespace": namespace, "name": "checker"}},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [
            {
                "apiGroups": [""],
                "apiVersions": ["v1"],
                "operations": ["CREATE"],
                "resources": ["pods"],
            }
        ],
    }
    return made("ValidatingWebhookConfiguration", "left-over", webhooks=[hook])


def _both(web: Json) -> list[Json]:
    return [workload("client"), workload("web", 8080), service("web", 80, 8080), web]


_CLIENT = {"podSelector": {"matchLabels": {"app": "client"}}}
_WEB = {"podSelector": {"matchLabels": {"app": "web"}}}
_TO_WEB = "--from deployment/client --to svc/web:80"
_KEY = {"name": "LEVEL", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "log-level"}}}
_NEW_IMAGE = {"image": "web:2"}
_NAMED = main(ports=[{"name": "web", "containerPort": 8080}])
_SHOP = made("Service", "shop", {"selector": {"part-of": "shop"}, "ports": [{"port": 80}]})
_HELM = {"name": "search", "annotations": {"meta.helm.sh/release-name": "shop"}}
_SPREAD = [_OF_WEB | {"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}]
_HEADLESS = service("db", clusterIP="None")

BROKEN = (
    Situation(
        "selector",
        "svc/search",
        "SelectorMatchesNoPod",
        "has app=search",
        [workload("search", 80), service("search", app="serach") | {"metadata": _HELM}],
        also=("set spec.selector.app to search", "Helm release shop"),
    ),
    Situation(
        "selector-port",
        "svc/front",
        "SelectorMatchesNoPod",
        "has its targetPort",
        [workload("nginx", 80), service("front")],
    ),
    Situation(
        "port-name",
        "svc/web",
        "TargetPortNotFound",
        "port named http",
        [workload("web", **_NAMED), service("web", 80, "http")],
    ),
    Situation(
        "port-number",
        "svc/web",
        "PortNotDeclared",
        "targetPort 80/TCP",
        [workload("web", 8080), service("web")],
    ),
    Situation(
        "local-only",
        "svc/web",
        "NoLocalEndpoints",
        "externalTrafficPolicy is Local",
        [workload("web", 80), service("web", type="NodePort", externalTrafficPolicy="Local")],
    ),
    Situation(
        "mixed",
        "svc/shop",
        "MixedWorkloads",
        "deployment/admin and deployment/shop",
        [
            *(
                labelled(workload(name, 80), app=name, **{"part-of": "shop"})
                for name in ("shop", "admin")
            ),
            _SHOP,
        ],
    ),
    Situation(
        "config-name",
        "deploy/web",
        "NotFound",
        "configmap/setings does not exist",
        [SETTINGS, workload("web", **using("setings"))],
        never=("not found",),
    ),
    Situation(
        "config-missing",
        "deploy/web",
        "NotFound",
        "configmap/other does not exist",
        [workload("web", **using("other"))],
        mended=False,
    ),
    Situation(
        "config-optional",
        "deploy/web",
        "NotFound",
        "runs without it",
        [SETTINGS, workload("web", **using("setings", optional=True))],
    ),
    Situation(
        "config-key",
        "deploy/web",
        "KeyNotFound",
        "has no key log-level",
        [SETTINGS, workload("web", **main(env=[_KEY]))],
    ),
    Situation(
        "config-of-set",
        "sts/db",
        "NotFound",
        "configmap/setings",
        [SETTINGS, _HEADLESS, workload("db", kind="StatefulSet", **using("setings"))],
    ),
    Situation(
        "config-of-pod",
        "pod/web",
        "NotFound",
        "configmap/setings",
        [SETTINGS, pod("web", **using("setings"))],
        also=("deletes pod/web and creates it again",),
    ),
    Situation(
        "config-stale",
        "deploy/web",
        "StaleConfig",
        "started before configmap/settings",
        [SETTINGS, workload("web", **using("settings"))],
        _change_settings,
    ),
    Situation(
        "account",
        "deploy/web",
        "NotFound",
        "serviceaccount/runner does not exist",
        [workload("web", serviceAccountName="runner")],
    ),
    Situation(
        "job-account",
        "job/task",
        "NotFound",
        "serviceaccount/shiper",
        [made("ServiceAccount", "shipper"), made("Job", "task", job(serviceAccountName="shiper"))],
    ),
    Situation(
        "job-scheduler",
        "job/task",
        "SchedulerNotFound",
        "no scheduler named other",
        [made("Job", "task", job(schedulerName="other"))],
    ),
    Situation(
        "cron-scheduler",
        "cronjob/task",
        "SchedulerNotFound",
        "no scheduler named other",
        [
            with_spec(
                cron("* * * * *"),
                concurrencyPolicy="Forbid",
                jobTemplate={"spec": job(schedulerName="other")},
            )
        ],
    ),
    Situation(
        "webhook",
        "deploy/web",
        "NotFound",
        "service/checker does not exist",
        [_hook("webhook")],
        applying(workload("web")),
        ("validatingwebhookconfiguration/left-over", "NotFound"),
        also=("delete validatingwebhookconfiguration/left-over", "Caution"),
    ),
    Situation(
        "subject",
        "rolebinding/reader",
        "NotFound",
        "serviceaccount/app does not exist",
        [made("ServiceAccount", "app"), reader_of("pods"), binding("app", "default")],
        also=("Caution",),
    ),
    Situation(
        "role-group",
        "role/reader",
        "UnknownResource",
        "grants nothing on deployments",
        [reader_of("deployments")],
        also=("Caution",),
    ),
    Situation(
        "class",
        "deploy/db",
        "StorageClassNotFound",
        "StorageClass gp2",
        [
            claim("gp2"),
            workload(
                "db", volumes=MOUNTS, **main(volumeMounts=[{"name": "data", "mountPath": "/data"}])
            ),
        ],
    ),
    Situation(
        "released",
        "pvc/again",
        "NoMatchingVolume",
        "is Released",
        [volume("released"), claim("released")],
        _release,
        ("pvc/data", ""),
        also=("Caution",),
    ),
    Situation(
        "access-mode",
        "pvc/data",
        "NoMatchingVolume",
        "has ReadWriteMany",
        [volume("many", storageClassName="", accessModes=["ReadWriteMany"]), claim("")],
    ),
    Situation(
        "claim-held",
        "pvc/data",
        "Terminating",
        "pod/db",
        [claim("local-path"), pod("db", volumes=MOUNTS)],
        deleting("pvc/data"),
        ("pod/db", "VolumeNotMounted"),
        mended=False,
        also=("To keep the data",),
    ),
    Situation(
        "finalizer",
        "cm/held",
        "FinalizerPending",
        "example.test/clean-up",
        [made("ConfigMap", "held", None, {"finalizers": ["example.test/clean-up"]})],
        deleting("cm/held"),
        ends=("gone",),
        also=("Caution",),
    ),
    Situation(
        "cpu",
        "deploy/web",
        "Unschedulable",
        "insufficient cpu",
        [workload("web", replicas=2, **pinned(1), **main(resources={"requests": {"cpu": "40"}}))],
        also=("lower the CPU request from 40 to",),
    ),
    Situation(
        "cpu-rollout",
        "deploy/web",
        "Unschedulable",
        "insufficient cpu",
        [workload("web", replicas=3, **pinned(5))],
        applying(
            workload("web", replicas=3, **pinned(5), **main(resources={"requests": {"cpu": "64"}}))
        ),
    ),
    Situation(
        "memory",
        "pod/web",
        "Unschedulable",
        "insufficient memory",
        [pod("web", **pinned(1), **main(resources={"limits": {"memory": "300Gi"}}))],
    ),
    Situation(
        "taint",
        "deploy/web",
        "Unschedulable",
        "untolerated taint gpu",
        [],
        on_node(
            3,
            {
                "spec": {"taints": [{"key": "gpu", "effect": "NoSchedule"}]},
                "metadata": {"labels": {"gpu": "yes"}},
            },
            workload(
                "web",
                nodeSelector={"gpu": "yes"},
                affinity={
                    "nodeAffinity": {
                        "requiredDuringSchedulingIgnoredDuringExecution": {
                            "nodeSelectorTerms": [
                                {
                                    "matchFields": [
                                        {
                                            "key": "metadata.name",
                                            "operator": "In",
                                            "values": ["node-3"],
                                        }
                                    ]
                                }
                            ]
                        }
                    }
                },
            ),
        ),
        ("ns/default", ""),
    ),
    Situation(
        "label-typo",
        "deploy/web",
        "Unschedulable",
        "disk=sssd is missing",
        [],
        on_node(
            2,
            {"metadata": {"labels": {"disk": "ssd"}}},
            workload("web", nodeSelector={"disk": "sssd"}),
        ),
        ("ns/default", ""),
    ),
    Situation(
        "label",
        "deploy/web",
        "Unschedulable",
        "pool=batch is missing",
        [workload("web", nodeSelector={"pool": "batch"})],
        mended=False,
        also=("with the label pool=batch",),
    ),
    Situation(
        "other-cpu",
        "deploy/web",
        "Unschedulable",
        "kubernetes.io/arch=riscv64",
        [workload("web", nodeSelector={"kubernetes.io/arch": "riscv64"})],
    ),
    Situation(
        "spread",
        "deploy/web",
        "Unschedulable",
        "node label zone is missing",
        [workload("web", topologySpreadConstraints=_SPREAD)],
    ),
    Situation(
        "apart",
        "deploy/web",
        "Unschedulable",
        "podAntiAffinity",
        [workload("web", replicas=len(NODES) + 2, affinity=_APART)],
    ),
    Situation(
        "near",
        "deploy/db",
        "Unschedulable",
        "no pod matches its podAffinity",
        [workload("db", affinity={"podAffinity": _APART["podAntiAffinity"]})],
    ),
    Situation(
        "cordoned",
        "deploy/web",
        "Cordoned",
        "node/node-4 is cordoned",
        [],
        on_node(4, {"spec": {"unschedulable": True}}, workload("web", **pinned(4))),
        ("ns/default", ""),
    ),
    Situation(
        "old-pod",
        "deploy/web",
        "Unschedulable",
        "podAntiAffinity",
        [workload("web", affinity=_APART, **pinned(2))],
        applying(workload("web", affinity=_APART, **pinned(2), **_NEW_IMAGE)),
        also=("old pods of deployment/web",),
    ),
    Situation(
        "quota-surge",
        "deploy/web",
        "FailedCreate",
        "exceeded quota",
        [made("ResourceQuota", "pods", {"hard": {"pods": "1"}}), workload("web")],
        applying(workload("web", **_NEW_IMAGE)),
    ),
    Situation(
        "quota",
        "deploy/web",
        "FailedCreate",
        "must specify requests.cpu",
        [made("ResourceQuota", "cpu", {"hard": {"requests.cpu": "2"}}), workload("web")],
        mended=False,
    ),
    Situation(
        "bad-image",
        "deploy/web",
        "ErrImagePull",
        "cannot pull its image",
        [workload("web")],
        applying(workload("web", image="does-not-exist/web")),
        also=("rollout undo",),
    ),
    Situation(
        "stuck-set",
        "sts/db",
        "ErrImagePull",
        "cannot pull its image",
        [_HEADLESS, workload("db", kind="StatefulSet", image="does-not-exist/db")],
        applying(workload("db", kind="StatefulSet")),
        ("", "ErrImagePull"),
    ),
    Situation(
        "paused", "deploy/web", "Paused", "is paused", [with_spec(workload("web"), paused=True)]
    ),
    Situation(
        "zero",
        "svc/web",
        "ScaledToZero",
        "is scaled to 0",
        [workload("web", 80, replicas=0), service("web")],
    ),
    Situation(
        "job-suspended",
        "job/task",
        "Suspended",
        "is suspended",
        [made("Job", "task", job() | {"suspend": True})],
    ),
    Situation(
        "cron-suspended",
        "cronjob/task",
        "Suspended",
        "is suspended",
        [cron("0 3 1 1 *", suspend=True)],
    ),
    Situation(
        "cron-minutes",
        "cronjob/task",
        "SuspiciousSetting",
        "runs every minute",
        [cron("* 3 29 2 *")],
    ),
    Situation(
        "hpa-zero",
        "hpa/web",
        "ScaledToZero",
        "cannot scale",
        [workload("web", replicas=0), autoscaler("web")],
        ends=("fine", "waiting", "broken"),
    ),
    Situation(
        "hpa-target",
        "hpa/web",
        "NotFound",
        "deployment/other does not exist",
        [autoscaler("other")],
        mended=False,
    ),
    Situation(
        "ingress-port",
        "ingress/web",
        "PortNotFound",
        "has no port 8080",
        [
            EDGE,
            workload("web", 8080),
            service("web", 80, 8080),
            ingress("web", 8080, ingressClassName="edge"),
        ],
    ),
    Situation(
        "ingress-class",
        "ingress/web",
        "NoIngressClass",
        "names no IngressClass",
        [EDGE, workload("web", 80), service("web"), ingress("web")],
    ),
    Situation(
        "ingress-other",
        "ingress/web",
        "NotFound",
        "ingressclass/nginx does not exist",
        [EDGE, workload("web", 80), service("web"), ingress("web", ingressClassName="nginx")],
    ),
    Situation(
        "policy-port",
        "netpol/web",
        "ServicePortInPolicy",
        "opens port 80",
        _both(policy("web", **_WEB, ingress=[{"ports": [{"port": 80}]}])),
        also=("Caution",),
    ),
    Situation(
        "policy-denies",
        _TO_WEB,
        "NetworkPolicyDenies",
        "allows nothing",
        _both(policy("closed", policyTypes=["Ingress"])),
        also=("Caution",),
    ),
    Situation(
        "policy-dns",
        _TO_WEB,
        "NetworkPolicyDenies",
        "the cluster's DNS",
        _both(policy("out", **_CLIENT, policyTypes=["Egress"], egress=[{"to": [_WEB]}])),
    ),
    Situation(
        "host-network",
        _TO_WEB,
        "NotClusterDNS",
        "hostNetwork",
        [workload("client", hostNetwork=True), workload("web", 80), service("web")],
    ),
    Situation(
        "custom",
        "widget/db",
        "NotFound",
        "configmap/nothing does not exist",
        [widget("db", "False")],
        _own_a_deployment,
        ("", "ConditionFailed"),
        mended=False,
        also=("widget/db is not ready: Ready is False: the database is not up",),
    ),
    Situation(
        "custom-listed",
        "",
        "ConditionFailed",
        "broken   widget/db is not ready",
        [widget("db", "False"), widget("odd", "True", status=[None, 1])],
        mended=False,
    ),
)

HEALTHY = (
    Situation(
        "ok-canary",
        "svc/web",
        "",
        "",
        [
            labelled(workload("web", 80), app="web", track="stable"),
            labelled(workload("web-canary", 80), app="web", track="canary"),
            service("web"),
        ],
    ),
    Situation("ok-custom", "widget/db", "", "", [widget("db", "True")]),
    Situation(
        "ok-optional",
        "deploy/web",
        "",
        "",
        [SETTINGS, workload("web", **using("overrides", optional=True))],
    ),
    Situation(
        "ok-static-volume",
        "deploy/db",
        "",
        "",
        [
            volume("manual"),
            claim("manual"),
            workload(
                "db", volumes=MOUNTS, **main(volumeMounts=[{"name": "data", "mountPath": "/data"}])
            ),
        ],
    ),
    Situation("ok-no-pods-yet", "svc/later", "", "", [service("later")], ends=("hint",)),
)

_GONE_API = {
    "group": "gone.example.test",
    "version": "v1",
    "groupPriorityMinimum": 1000,
    "versionPriority": 15,
    "insecureSkipTLSVerify": True,
    "service": {"namespace": "default", "name": "gone"},
}

DISRUPTIVE = (
    Situation(
        "two-changes",
        "deploy/web",
        "Unschedulable",
        "shift=night is missing",
        [],
        on_node(
            2,
            {"spec": {"unschedulable": True}},
            workload("web", nodeSelector={HOST: "node-2", "shift": "night"}),
        ),
        ("ns/default", ""),
        mended=False,
        also=("uncordon node node-2", "node is cordoned"),
    ),
    Situation(
        "lost-node",
        "sts/db",
        "NodeNotReady",
        "has been unreachable",
        [
            _HEADLESS,
            workload(
                "db",
                kind="StatefulSet",
                affinity={
                    "nodeAffinity": {
                        "preferredDuringSchedulingIgnoredDuringExecution": [
                            {
                                "weight": 100,
                                "preference": {
                                    "matchExpressions": [
                                        {"key": HOST, "operator": "In", "values": ["node-6"]}
                                    ]
                                },
                            }
                        ]
                    }
                },
            ),
        ],
        lambda world, _: world.lose("node-6"),
        also=("Caution",),
    ),
    Situation(
        "lost-api",
        "ns/lost-api",
        "DiscoveryFailed",
        "gone.example.test/v1",
        [made("APIService", "v1.gone.example.test", _GONE_API)],
        deleting("ns/lost-api"),
        ("apiservice/v1.gone.example.test", "ConditionFailed"),
        ends=("gone",),
        also=("Caution",),
    ),
)
"""These would disturb the others, so they are played afterwards."""
