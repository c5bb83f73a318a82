"""`wherry why`: small clusters, and what is said about them."""

import json
from typing import Any

import pytest

from support.controllers.why_reader import NOW, MemoryReader
from support.objects import claims as claims
from support.objects.every_kind import SERVED, samples
from support.objects.scheduling import node_object, pod_object
from wherry.api.discovery import Served, find_kind
from wherry.api.errors import ConfigError, NotFoundError
from wherry.api.kinds import (
    CONFIG_MAP,
    DEPLOYMENT,
    ENDPOINT_SLICE,
    HORIZONTAL_POD_AUTOSCALER,
    JOB,
    LEASE,
    NODE,
    PERSISTENT_VOLUME_CLAIM,
    POD,
    REPLICA_SET,
    RESOURCE_QUOTA,
    SERVICE,
    STATEFUL_SET,
    Kind,
)
from wherry.api.times import format_time
from wherry.control.explanation import Ref
from wherry.explain.answer import Answer, DetailTable, format_json
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence, parse_object
from wherry.explain.fix import Remedy
from wherry.explain.reader import CachedReader
from wherry.scheduler.config.configuration import PUBLISHED, published_configuration

Json = dict[str, Any]
AGO = format_time(NOW - 60)


def of(kind: Kind, obj: Json) -> Json:
    meta = {"uid": f"uid-{obj['metadata']['name']}", "creationTimestamp": AGO, **obj["metadata"]}
    if kind.namespaced:
        meta.setdefault("namespace", "default")
    return {**obj, "apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta}


def node(name: str, ready: str = "True", **fields: Any) -> Json:
    obj = node_object(name, **fields)
    obj["status"]["conditions"] = [
        {"type": "Ready", "status": ready, "lastTransitionTime": AGO, "message": "runtime is down"}
    ]
    return of(NODE, obj)


def pod(name: str = "p", on: str = "", status: Json | None = None, **fields: Any) -> Json:
    spec = {"nodeName": on} if on else {}
    return of(POD, {**pod_object(name, **fields, **spec), "status": status or {"phase": "Pending"}})


def container(state: Json, last: Json | None = None, **fields: Any) -> Json:
    """Return the status of a pod with one container."""
    status = {"name": "c", "image": "web:1", "state": state, "lastState": last or {}, **fields}
    return {"phase": "Running", "containerStatuses": [status]}


def waiting(reason: str, message: str = "", **fields: Any) -> Json:
    return container({"waiting": {"reason": reason, "message": message}}, **fields)


def crashed(code: int, reason: str = "Error") -> Json:
    last = {"terminated": {"exitCode": code, "reason": reason}}
    message = "back-off 40s restarting failed container=c pod=p"
    return waiting("CrashLoopBackOff", message, last=last, restartCount=3)


def event(reason: str, message: str, name: str = "p") -> Json:
    about = {"kind": "Pod", "namespace": "default", "name": name}
    meta = {"name": f"{name}.{reason}"}
    said = {"reason": reason, "message": message, "type": "Warning", "lastTimestamp": AGO}
    return of(
        Kind("", "v1", "Event", "events"), {"metadata": meta, "involvedObject": about, **said}
    )


def lease(name: str, age_s: float, told: str = "") -> Json:
    spec = {"holderIdentity": "m1", "renewTime": format_time(NOW - age_s)}
    meta = {"name": name, "namespace": "kube-system", "annotations": {PUBLISHED: told}}
    return of(LEASE, {"metadata": meta, "spec": {**spec, "leaseDurationSeconds": 15}})


def why(
    kind: Kind, name: str, *objects: Json, forbidden: tuple[str, ...] = (), verbose: bool = False
) -> str:
    reader = CachedReader(MemoryReader(objects, forbidden=forbidden), thorough=verbose)
    return format_text(explain_with_evidence(kind, name, "default", reader), verbose=verbose)


def test_failed_pull_mentions_the_same_image_under_another_name_on_the_node() -> None:
    loaded = node("a")
    asking = pod(on="a", status=waiting("ErrImagePull", "no such host"))
    loaded["status"]["images"] = [{"names": ["localhost/shop:1"]}]
    asking["spec"]["containers"][0] |= {"name": "c", "image": "shop:1"}
    assert "; or use localhost/shop:1, which node a has" in why(POD, "p", asking, loaded)
    asking["spec"]["containers"][0]["image"] = "shop:2"
    assert "localhost" not in why(POD, "p", asking, loaded)


RUNNING = {"running": {"startedAt": AGO}}


@pytest.mark.parametrize(
    ("objects", "cause", "helps"),
    [
        pytest.param(
            [pod(cpu="6"), node("a", cpu="4"), node("b", cpu="2")],
            "is Pending, because it fits on none of the 2 nodes: insufficient cpu on all "
            "(a: requests 6, 4 of 4 free)",
            "lower the CPU request from 6 to 4 in a new pod, and it fits on a",
            id="too large",
        ),
        pytest.param(
            [pod()],
            "is Pending: the cluster has no nodes",
            "add a node: 'wherry docs machines' shows how",
            id="no node",
        ),
        pytest.param(
            [pod(schedulingGates=[{"name": "example.com/quota"}]), node("a")],
            "is not scheduled until its scheduling gates are removed: example.com/quota",
            "find out which controller",
            id="gated",
        ),
        pytest.param(
            [pod(schedulerName="mine"), node("a")],
            "is Pending: no scheduler named mine has picked it up",
            "start that scheduler",
            id="another scheduler",
        ),
        pytest.param(
            [
                pod(on="a", status=waiting("ImagePullBackOff")),
                node("a"),
                event("Failed", 'Failed to pull image "web:1": docker.io/web:1: not found'),
            ],
            "is not ready on node a: container c cannot pull its image: "
            'Failed to pull image "web:1": docker.io/web:1: not found',
            "correct the image's name or tag",
            id="no such image",
        ),
        pytest.param(
            [pod(on="a", status=waiting("ErrImagePull", "dial tcp: no such host")), node("a")],
            "is not ready on node a: container c cannot pull its image: dial tcp: no such host",
            "check the registry's name in the image, and DNS, routes and proxy settings of node a",
            id="no registry",
        ),
        pytest.param(
            [pod(on="a", status=crashed(1)), node("a")],
            (
                "is not ready on node a: container c exits with code 1 each time it starts (3 "
                "restarts)"
            ),
            "check its output: kubectl logs -n default p -c c --previous",
            id="crash",
        ),
        pytest.param(
            [pod(on="a", status=crashed(0, "Completed")), node("a")],
            (
                "is not ready on node a: container c exits with code 0 each time it starts (3 "
                "restarts)"
            ),
            "keep the command running in the foreground",
            id="ends with success",
        ),
        pytest.param(
            [pod(on="a", status=crashed(137, "OOMKilled")), node("a")],
            (
                "is not ready on node a: container c is OOMKilled for using more than the node had "
                "available"
            ),
            "raise resources.limits.memory",
            id="out of memory",
        ),
        pytest.param(
            [
                pod(on="a", status=crashed(137)),
                node("a"),
                event("Unhealthy", "Liveness probe failed: 404"),
            ],
            (
                "is not ready on node a: container c is killed each time it starts (3 restarts), "
                "because it fails its liveness probe"
            ),
            "fix what livenessProbe.httpGet checks",
            id="liveness probe",
        ),
        pytest.param(
            [
                pod(on="a", status=container(RUNNING)),
                node("a"),
                event("Unhealthy", "Readiness probe failed: connection refused"),
            ],
            "is not ready on node a: container c fails its readiness probe: connection refused",
            "set readinessProbe.httpGet.port",
            id="readiness probe",
        ),
        pytest.param(
            [
                pod(on="a", status=waiting("CreateContainerConfigError", 'secret "s" not found')),
                node("a"),
            ],
            'is not ready on node a: container c cannot be created: secret "s" not found',
            "create what is missing",
            id="no secret",
        ),
        pytest.param(
            [
                pod(on="a", status=waiting("ContainerCreating")),
                node("a"),
                event("FailedMount", 'configmap "x" not found'),
            ],
            "is not ready on node a: container c cannot be created, because a volume cannot be "
            "mounted: "
            'configmap "x" not found',
            "create what is missing",
            id="no volume",
        ),
        pytest.param(
            [pod(on="a", status=container(RUNNING)), node("a", ready="Unknown")],
            f"is on node a, which has been unreachable since {AGO}",
            "start the node again",
            id="dead node",
        ),
    ],
)
def test_unready_pod_gets_a_cause_and_a_remedy(objects: list[Json], cause: str, helps: str) -> None:
    text = why(POD, "p", *objects)
    state, _, problem = cause.partition(": container ")  # a long first line leaves the state out
    assert state in text
    assert problem in text.splitlines()[0]
    assert f"What helps: {helps}" in text


def template(**spec: Any) -> Json:
    container = {"name": "c", "image": "web:1"}
    return {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container], **spec}}


def owned(by: str, kind: Kind, obj: Json) -> Json:
    ref = {"apiVersion": kind.api_version, "kind": kind.kind, "name": by, "uid": f"uid-{by}"}
    obj["metadata"]["ownerReferences"] = [{**ref, "controller": True}]
    return obj


def rollout() -> list[Json]:
    """Return a Deployment whose new version cannot be scheduled."""
    selector = {"matchLabels": {"app": "web"}}
    spec = {"replicas": 1, "selector": selector, "template": template(nodeSelector={"disk": "ssd"})}
    status = {"observedGeneration": 1, "availableReplicas": 1}
    old_spec = {**spec, "template": template()}
    status_of_set = {"observedGeneration": 1, "replicas": 1}
    meta = {"generation": 1, "labels": {"app": "web"}}
    sets = [
        owned(
            "web",
            DEPLOYMENT,
            of(REPLICA_SET, {"metadata": {"name": n, **meta}, "spec": s, "status": status_of_set}),
        )
        for n, s in (("web-old", old_spec), ("web-new", spec))
    ]
    ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    return [
        of(
            DEPLOYMENT,
            {"metadata": {"name": "web", "generation": 1}, "spec": spec, "status": status},
        ),
        *sets,
        owned(
            "web-old", REPLICA_SET, pod("web-old-1", on="a", status=ready, labels={"app": "web"})
        ),
        owned("web-new", REPLICA_SET, pod("web-new-1", nodeSelector={"disk": "ssd"})),
        node("a", labels={"disk": "hdd"}),
    ]


def test_stuck_rollout_is_traced_to_its_pending_pod() -> None:
    assert why(DEPLOYMENT, "web", *rollout()).splitlines() == [
        "pod/web-new-1 is Pending: node label disk=ssd is missing (nodes have disk=hdd).",
        "It does not fit on the only node.",
        "What helps: provide a node like a with the label disk=ssd.",
        "Affects:",
        "  deployment/web is rolling out: 0 of 1 new pods are ready, and old pods left: 1.",
        "  What helps: until that is fixed, roll back to the old version.",
        "    kubectl rollout undo deployment/web -n default",
        "What comes next: the Deployment controller reports a failed "
        "rollout in 10 min if nothing changes.",
    ]


def test_stale_leader_lease_reports_no_scheduler_or_controller_manager() -> None:
    objects = [pod(), node("a"), lease("kube-scheduler", age_s=600)]
    assert "would fit on a now" in why(POD, "p", *objects)
    assert "nothing, because no scheduler runs" in why(POD, "p", *objects)
    objects[-1] = lease("kube-scheduler", age_s=3)
    assert "the scheduler tries it again within 10 s" in why(POD, "p", *objects)
    dead = why(DEPLOYMENT, "web", *rollout(), lease("kube-controller-manager", age_s=600))
    assert "nothing, because no controller manager runs" in dead


@pytest.mark.parametrize(
    ("selector", "pods", "said"),
    [
        ({"app": "wbe"}, [pod("a", labels={"app": "web"})], "(app=wbe), but pod/a has app=web"),
        (
            {"app": "db"},
            [pod("a", labels={"app": "web"})],
            "matches its selector (app=db), but no Service selects pod/a",
        ),
        ({"app": "web"}, [pod("a", labels={"app": "web"})], "because its only pod is not ready"),
        ({}, [], "has no selector and no endpoints"),
    ],
)
def test_service_without_endpoints_gets_a_cause(
    selector: Json, pods: list[Json], said: str
) -> None:
    service = {"metadata": {"name": "s"}, "spec": {"selector": selector, "ports": [{"port": 80}]}}
    assert said in why(SERVICE, "s", of(SERVICE, service), *pods)


def test_load_balancer_without_an_address_gets_a_cause() -> None:
    endpoint = {"addresses": ["10.244.0.9"], "conditions": {"ready": True}}
    labels = {"kubernetes.io/service-name": "s"}
    piece = {"metadata": {"name": "s-1", "labels": labels}, "endpoints": [endpoint]}
    service = {"metadata": {"name": "s"}, "spec": {"type": "LoadBalancer", "selector": {"a": "b"}}}
    objects = [of(SERVICE, service), of(ENDPOINT_SLICE, piece)]
    assert "has no external address: no controller has assigned one" in why(SERVICE, "s", *objects)
    service["status"] = {"conditions": [{"type": "wherry.io/LoadBalancer", "message": "taken"}]}
    assert "no external address: taken" in why(SERVICE, "s", of(SERVICE, service), objects[1])
    service["status"] = {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}}
    objects[0] = of(SERVICE, service)
    assert "service/s has 1 ready endpoint." in why(SERVICE, "s", *objects)


def test_stateful_set_blocked_by_a_quota_suggests_raising_it() -> None:
    db = {"metadata": {"name": "db"}, "spec": {"replicas": 1, "template": template()}, "status": {}}
    refusal = "create Pod db-0 in StatefulSet db failed: exceeded quota: q, requested: pods=1"
    text = why(STATEFUL_SET, "db", of(STATEFUL_SET, db), event("FailedCreate", refusal, "db"))
    assert "because the API server refuses more: create Pod db-0" in text
    assert "exceeded quota" in text.splitlines()[0]
    assert "raise spec.hard of resourcequota/q." in text


def test_job_in_backoff_reports_when_the_next_pod_starts() -> None:
    ended = {"terminated": {"exitCode": 3, "finishedAt": format_time(NOW - 4)}}
    failed = {**container(ended), "phase": "Failed"}
    selector = {"matchLabels": {"app": "web"}}
    spec = {"selector": selector, "template": template(), "completions": 1}
    job = {"metadata": {"name": "j"}, "spec": spec, "status": {"failed": 1, "startTime": AGO}}
    attempt = owned("j", JOB, pod("j-1", on="a", status=failed, labels={"app": "web"}))
    text = why(JOB, "j", of(JOB, job), attempt, node("a"))
    assert "pod/j-1 has failed: container c exits with code 3." in text
    assert "What comes next: the Job controller starts the next pod in 6 s." in text


def test_stateful_set_on_a_dead_node_suggests_deleting_the_node() -> None:
    stuck = owned("db", STATEFUL_SET, pod("db-0", on="a", status=container(RUNNING)))
    stuck["metadata"]["deletionTimestamp"] = AGO
    db = {"metadata": {"name": "db"}, "spec": {"replicas": 1, "template": template()}, "status": {}}
    text = why(STATEFUL_SET, "db", of(STATEFUL_SET, db), stuck, node("a", ready="Unknown"))
    assert "pod/db-0 is being deleted, but its node a has been unreachable since" in text
    assert "if it is off for good, delete its Node.\n  kubectl delete node/a\n  Caution" in text


def test_every_kind_gets_an_answer() -> None:
    kinds = {(row.kind.api_version, row.kind.kind): row.kind for row in SERVED}
    for sample in samples():
        kind = kinds[sample["apiVersion"], sample["kind"]]
        text = why(kind, sample["metadata"]["name"], of(kind, sample), verbose=True)
        assert f"{kind.kind.lower()}/{sample['metadata']['name']}" in text


NOTHING_REPORTED = "boat/b exists, and no component reports anything about it.\n"
NOT_KNOWN = "(it is not known whether that is healthy).\n"


@pytest.mark.parametrize(
    ("status", "answer"),
    [
        ("well", f"Hint: boat/b has status well {NOT_KNOWN}"),
        (["a"], NOTHING_REPORTED),
        ({"phase": 3, "conditions": {"a": "b"}}, f"Hint: boat/b is in phase 3 {NOT_KNOWN}"),
        ({"conditions": [7, {"type": 1}]}, NOTHING_REPORTED),
    ],
)
def test_malformed_custom_status_gets_a_neutral_answer(status: Any, answer: str) -> None:
    boat = Kind("example.com", "v1", "Boat", "boats")
    assert why(boat, "b", of(boat, {"metadata": {"name": "b"}, "status": status})) == answer


def test_hpa_is_explained_by_its_failing_condition() -> None:
    limited = {"type": "ScalingLimited", "status": "False", "reason": "DesiredWithinRange"}
    active = {"type": "ScalingActive", "status": "False", "message": "no metrics of web"}
    scaler = {"metadata": {"name": "web"}, "status": {"conditions": [limited, active]}}
    text = why(HORIZONTAL_POD_AUTOSCALER, "web", of(HORIZONTAL_POD_AUTOSCALER, scaler))
    said = "cannot scale: ScalingActive is False: no metrics of web."
    assert text == f"horizontalpodautoscaler/web {said}\n"


@pytest.mark.parametrize(
    ("ready_s", "said"), [(30, "boat/b reports no problem"), (90, "Hint: boat/b has a Warning")]
)
def test_a_warning_counts_only_if_it_came_after_ready(ready_s: float, said: str) -> None:
    boat = Kind("example.com", "v1", "Boat", "boats")
    ready = {"type": "Ready", "status": "True", "lastTransitionTime": format_time(NOW - ready_s)}
    warning = event("Leak", "water", "b")
    warning["involvedObject"]["kind"] = "Boat"
    obj = of(boat, {"metadata": {"name": "b"}, "status": {"conditions": [ready]}})
    assert why(boat, "b", obj, warning).startswith(said)


def test_terminating_object_reports_its_failing_conditions() -> None:
    boat = Kind("example.com", "v1", "Boat", "boats")
    meta = {"name": "b", "deletionTimestamp": AGO, "finalizers": ["example.com/sink"]}
    status = {"conditions": [{"type": "Failed", "status": "True", "message": "it floats"}]}
    assert "Failed is True: it floats" in why(
        boat, "b", of(boat, {"metadata": meta, "status": status})
    )


def test_foreground_deletion_is_traced_to_the_blocking_pod() -> None:
    meta = {"deletionTimestamp": AGO, "finalizers": ["foregroundDeletion"]}
    web = of(DEPLOYMENT, {"metadata": {"name": "web", **meta}})
    rs = owned("web", DEPLOYMENT, of(REPLICA_SET, {"metadata": {"name": "web-1", **meta}}))
    last = owned("web-1", REPLICA_SET, pod("web-1-a", on="gone", status=container(RUNNING)))
    last["metadata"]["deletionTimestamp"] = AGO
    lines = why(DEPLOYMENT, "web", web, rs, last).splitlines()
    assert "finalizer foregroundDeletion; still there: replicaset/web-1." in lines[-2]
    assert lines[0].startswith("pod/web-1-a is being deleted, but its node gone no longer exists")


def test_exhausted_quota_names_the_used_up_resource() -> None:
    spent = {
        "hard": {"pods": "2", "requests.cpu": "1"},
        "used": {"pods": "1", "requests.cpu": "1000m"},
    }
    quota = of(RESOURCE_QUOTA, {"metadata": {"name": "q"}, "status": spent})
    assert "resourcequota/q is used up for requests.cpu." in why(RESOURCE_QUOTA, "q", quota)


def test_blocking_finalizer_is_reported_with_its_field_manager() -> None:
    fields = {"f:metadata": {"f:finalizers": {'v:"example.com/x"': {}}}}
    meta = {"name": "m", "finalizers": ["example.com/x"], "deletionTimestamp": AGO}
    meta["managedFields"] = [{"manager": "my-operator", "fieldsV1": fields}]
    text = why(CONFIG_MAP, "m", of(CONFIG_MAP, {"metadata": meta}))
    assert "held by the finalizer example.com/x (set by my-operator)" in text
    assert "kubectl patch configmap/m -n default --type=merge" in text


def test_user_without_node_access_gets_only_the_scheduler_message() -> None:
    said = {"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available."}
    status = {"phase": "Pending", "conditions": [said]}
    text = why(POD, "p", pod(status=status), node("secret-node"), forbidden=("Node",))
    assert "pod/p is Pending: 0/3 nodes are available." in text
    assert "(you may not read nodes)" in " ".join(text.split())
    assert "secret-node" not in why(
        POD, "p", pod(status=status), node("secret-node"), forbidden=("Node",), verbose=True
    )


def test_the_answer_follows_the_configuration_of_the_running_scheduler() -> None:
    taint = {"key": "a", "effect": "NoSchedule"}
    objects = [pod(schedulerName="brave"), node("a", taints=[taint])]
    assert "no scheduler named brave" in why(POD, "p", *objects)
    plugins = {"filter": {"disabled": [{"name": "TaintToleration"}]}}
    head = {"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration"}
    told = published_configuration({**head, "profiles": [{"plugins": plugins}]}, "brave")
    assert "would fit on a now" in why(POD, "p", *objects, lease("second", 1, told))
    default = lease("kube-scheduler", 1, published_configuration(None, "brave"))
    assert "untolerated taint a:NoSchedule" in why(POD, "p", *objects, default)
    assert "no scheduler runs" in why(POD, "p", *objects, lease("second", 99, told))


def test_details_name_every_node_with_its_plugin_and_its_scores() -> None:
    lines = why(POD, "p", pod(cpu="3"), node("a"), node("b", cpu="1"), verbose=True).splitlines()
    assert "  b      NodeResourcesFit   insufficient cpu   requests 3, 1 of 1 free" in lines
    assert any(line.startswith("  NODE   TOTAL   NodeResourcesFit") for line in lines)


def test_terminal_escape_sequences_in_object_text_are_neutralized() -> None:
    evil = "\x1b]0;owned\x07\u202ereversed\x9b2J\nWhat helps: rm -rf /"
    answer = Answer(
        Ref(POD, "p"),
        "broken",
        "R",
        evil,
        Remedy("change", evil),
        evil,
        details=(DetailTable("EVENTS", ("MESSAGE",), [(evil,)]),),
    )
    text = format_text(answer, verbose=True)
    assert all(line.isprintable() for line in text.split("\n"))
    assert len(text.splitlines()) == 7
    assert format_json(answer).isascii()
    assert json.loads(format_json(answer))["details"] == {"events": [{"message": evil}]}


def test_object_argument_is_parsed_into_kind_and_name() -> None:
    assert parse_object(("pod/web",)) == parse_object(("pod", "web")) == ("pod", "web")
    for words in (("web",), ("pod/",), ("pod", "a/b"), ("a", "b", "c"), ("pod/a/b",)):
        with pytest.raises(ConfigError, match="expected TYPE/NAME"):
            parse_object(words)
    served = [Served(POD, frozenset(("pod", "pods", "po")))]
    assert find_kind("Po", served) == POD
    with pytest.raises(ConfigError, match="resource type 'pot'"):
        find_kind("pot", served)


def test_pod_waiting_for_a_pvc_or_device_gets_a_cause() -> None:
    def about(waiting: Json, *objects: claims.Manifest) -> str:
        return " ".join(why(POD, "p", node("a"), waiting, *(of(*o) for o in objects)).split())

    mounting = pod(volumes=claims.mounts("c"))
    assert "persistentvolumeclaim/c does not exist" in about(mounting)
    assert "there is no free PersistentVolume" in about(mounting, claims.claim("c"))
    chosen = {"annotations": {"volume.kubernetes.io/selected-node": "a"}}
    late = claims.claim("c", storageClassName="late", meta=chosen)
    assert "until its PVC c has a volume for node a" in about(
        mounting, late, claims.storage_class()
    )
    using = pod(resourceClaims=claims.uses("c"))
    assert "cannot allocate" in about(using, claims.device_claim("c"), claims.device_class())


def test_not_found_error_points_to_the_same_name_in_another_namespace() -> None:
    claim = of(PERSISTENT_VOLUME_CLAIM, {"metadata": {"name": "data", "namespace": "shop"}})
    with pytest.raises(NotFoundError, match='"data" not found; there is one in namespace shop'):
        why(PERSISTENT_VOLUME_CLAIM, "data", claim)
