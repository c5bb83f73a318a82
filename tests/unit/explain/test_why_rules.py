"""The rules of evidence: what other controllers say and do changes an answer of `wherry why`."""

from itertools import permutations
from typing import Any

import pytest

from support.controllers import why_managed as m
from support.controllers import why_objects as o
from support.controllers.why_questions import (
    MOUNTS,
    autoscaler,
    claim,
    ingress,
    job,
    made,
    pod,
    policy,
    service,
    workload,
)
from wherry.explain.answer import walk_answers
from wherry.explain.answer_format import format_text
from wherry.explain.problem_scan import run_survey

Json = dict[str, Any]
WEB = o.running("web", "10.244.2.7", "a", 8080)
BACKEND = [*o.served("web", WEB), WEB, m.node("a")]
BALANCER, ENDPOINTS = o.served("web", WEB, type="LoadBalancer")
BALANCED = [ENDPOINTS, WEB, m.node("a")]
ALB = made("IngressClass", "alb", {"controller": "example.test/alb"})
ENTRY = ingress("web", ingressClassName="alb")
ADDRESS = {"status": {"loadBalancer": {"ingress": [{"hostname": "lb.example.test"}]}}}
PENDING = pod("render", nodeSelector={"pool": "batch"})
SCALER = m.custom("ScaledObject", "scaler", {"scaleTargetRef": {"name": "web"}})
AT_ZERO = autoscaler("web") | {
    "status": {"conditions": [m.condition("ScalingActive", "False", "ScalingDisabled")]}
}
DATABASE = m.custom("Database", "db", conditions=[m.condition("Ready", "True")])
ATTEMPT = m.owned(m.failing("Request", "a", "failed"), DATABASE)
TASK = made("Job", "task", job())
DATA = m.with_meta(claim("disk"), annotations={"volume.kubernetes.io/selected-node": "a"})
DISK = made("StorageClass", "disk", provisioner="csi.example.test")
STARTING = o.stuck(
    o.running("db", "10.244.2.8", "a", volumes=[]), {"waiting": {"reason": "ContainerCreating"}}
)
SUSPENDED = made("Job", "task", job() | {"suspend": True})
FAILED_JOB = made(
    "Job",
    "task",
    job(),
    status={"conditions": [m.condition("Failed", "True", "BackoffLimitExceeded")]},
)
HELD = made(
    "ConfigMap", "held", None, {"finalizers": ["example.test/x"], "deletionTimestamp": m.ago(100)}
)
MISSPELT = [service("web", 80, 8080, app="wbe"), WEB]


def daemon_set(**selector: str) -> Json:
    return workload("agent", kind="ReplicaSet", nodeSelector=selector) | {"kind": "DaemonSet"}


def redirect() -> Json:
    backend = {"service": {"name": "to-new", "port": {"name": "use-annotation"}}}
    notes = {"annotations": {"alb.example.test/actions.to-new": "{}"}}
    return (
        made("Ingress", "web", {"ingressClassName": "alb", "defaultBackend": backend}, notes)
        | ADDRESS
    )


def added_node(age_s: float = 30) -> Json:
    return m.event(
        PENDING, "TriggeredScaleUp", "batch 0->1", normal=True, age_s=age_s, by="autoscaler"
    )


# The first object is asked about. Then come the state, words of the answer, and words that it
# lacks.
CASES: dict[str, tuple[list[Json], str, str, str]] = {
    "a cloud refuses a load balancer": (
        [BALANCER, *BALANCED, m.event(BALANCER, "SyncFailed", "no rights")],
        "broken",
        "cloud reports SyncFailed: no rights",
        "MetalLB",
    ),
    "a cloud makes a load balancer": (
        [BALANCER, *BALANCED, m.event(BALANCER, "Ensuring", "at work", normal=True)],
        "waiting",
        "at work",
        "MetalLB",
    ),
    "a cloud has been silent for long": (
        [BALANCER, ENDPOINTS, WEB, m.node("a", providerID="aws:///i-1")],
        "broken",
        "controller for load balancers",
        "MetalLB",
    ),
    "nothing makes load balancers": ([BALANCER, *BALANCED], "broken", "MetalLB", "reports"),
    "a bystander's Warning": (
        [BALANCER, *BALANCED, m.event(BALANCER, "PolicyViolation", "no team label", age_s=2000)],
        "broken",
        "MetalLB",
        "team label",
    ),
    "a load balancer that fails later": (
        [BALANCER | ADDRESS, *BALANCED, m.event(BALANCER, "SyncFailed", "no certificate")],
        "hint",
        "no certificate",
        "MetalLB",
    ),
    "a load balancer that has recovered": (
        [
            BALANCER | ADDRESS,
            *BALANCED,
            m.event(BALANCER, "SyncFailed", "no rights"),
            m.event(BALANCER, "EnsuredLoadBalancer", "done", normal=True, age_s=5),
        ],
        "fine",
        "1 ready endpoint",
        "no rights",
    ),
    "an Ingress that its controller refuses": (
        [ENTRY, ALB, *BACKEND, m.event(ENTRY, "FailedBuildModel", "no subnets")],
        "broken",
        "no subnets",
        "check that",
    ),
    "a controller that needs no IngressClass": (
        [ENTRY | ADDRESS, *BACKEND],
        "hint",
        "has the address",
        "kubectl",
    ),
    "a backend that is an annotation": ([redirect(), ALB], "fine", "has the address", "to-new"),
    "a certificate that a cloud may hold": (
        [
            ingress("web", ingressClassName="alb", tls=[{"secretName": "tls"}]) | ADDRESS,
            ALB,
            *BACKEND,
        ],
        "hint",
        "secret/tls",
        "kubectl",
    ),
    "an autoscaler adds a node": (
        [PENDING, m.node("a"), added_node()],
        "waiting",
        "autoscaler reports TriggeredScaleUp",
        "kubectl",
    ),
    "an autoscaler's node never came": (
        [PENDING, m.node("a"), added_node(2000)],
        "broken",
        "a node like a with the label pool=batch",
        "kubectl",
    ),
    "an autoscaler at its limit": (
        [
            PENDING,
            m.node("a"),
            added_node(300),
            m.event(PENDING, "NotTriggerScaleUp", "max node group size reached", normal=True),
        ],
        "broken",
        "raise the limit",
        "kubectl",
    ),
    "a placeholder pod": (
        [pod("spare", priority=-10, nodeSelector={"pool": "batch"}), m.node("a")],
        "waiting",
        "may be meant to wait",
        "kubectl",
    ),
    "a node that is not initialized": (
        [
            pod("web"),
            m.node(
                "a",
                taints=[
                    {
                        "key": "node.cloudprovider.kubernetes.io/uninitialized",
                        "effect": "NoSchedule",
                    }
                ],
            ),
        ],
        "broken",
        "cloud controller manager",
        "toleration",
    ),
    "a node that joins": (
        [m.with_meta(m.node("a", "False", providerID="aws:///i-1"), creationTimestamp=m.ago(40))],
        "waiting",
        "joined only 40 s ago",
        "kubectl",
    ),
    "a node that an autoscaler removes": (
        [
            m.node(
                "a",
                "Unknown",
                taints=[{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}],
            )
        ],
        "waiting",
        "out of service",
        "kubectl",
    ),
    "a node that a controller has cordoned": (
        [m.managed(m.node("a", unschedulable=True), "upgrade-controller", "unschedulable")],
        "waiting",
        "upgrade-controller",
        "uncordon",
    ),
    "a node that a person has cordoned": (
        [m.managed(m.node("a", unschedulable=True), "kubectl", "unschedulable")],
        "waiting",
        "kubectl uncordon",
        "out of service",
    ),
    "a policy of another kind": (
        [*BACKEND, policy("deny"), m.custom("MeshNetworkPolicy", "allow")],
        "hint",
        "meshnetworkpolicy/allow may allow it",
        "no pod can reach",
    ),
    "a workload that an autoscaler keeps at 0": (
        [m.idle_deployment(), SCALER],
        "fine",
        "scaledobject/scaler",
        "scale it up",
    ),
    "its HorizontalPodAutoscaler": (
        [m.owned(AT_ZERO, SCALER), m.idle_deployment(), SCALER],
        "fine",
        "is idle",
        "kubectl",
    ),
    "a workload whose autoscaler fails": (
        [
            m.idle_deployment(),
            m.failing("ScaledObject", "scaler", "no access to the queue", SCALER["spec"]),
        ],
        "broken",
        "no access to the queue",
        "kubectl",
    ),
    "a failed run before one that succeeded": (
        [
            m.custom("Backup", "daily-1", phase="Failed"),
            m.with_meta(
                m.custom("Backup", "daily-2", phase="Completed"), creationTimestamp=m.ago(60)
            ),
        ],
        "hint",
        "backup/daily-2 has succeeded since",
        "kubectl",
    ),
    "a failed run after one that succeeded": (
        [
            m.with_meta(m.custom("Backup", "daily-2", phase="Failed"), creationTimestamp=m.ago(60)),
            m.custom("Backup", "daily-1", phase="Completed"),
        ],
        "broken",
        "Failed",
        "daily-1",
    ),
    "a Service for a role that no pod has now": (
        [service("web", 80, 8080, selector={"app": "web", "role": "replica"}), WEB, m.node("a")],
        "hint",
        "role=replica",
        "kubectl",
    ),
    "an attempt below an owner's owner": (
        [m.owned(m.custom("Order", "a", state="errored"), ATTEMPT), ATTEMPT, DATABASE],
        "hint",
        "database/db, which owns it, is Ready",
        "kubectl",
    ),
    "a deployer's old failure": (
        [
            m.custom(
                "Application",
                "shop",
                health={"status": "Healthy"},
                sync={"status": "Synced"},
                operationState={"phase": "Failed"},
            )
        ],
        "hint",
        "Failed",
        "kubectl",
    ),
    "a node that reboots after a drain": (
        [m.node("a", "Unknown", unschedulable=True)],
        "waiting",
        "whoever has cordoned it",
        "kubectl",
    ),
    "a node that an autoscaler keeps": (
        [
            m.node("a"),
            m.event(m.node("a"), "DisruptionBlocked", "pdb prevents evictions", normal=True),
        ],
        "fine",
        "pdb prevents evictions",
        "kubectl",
    ),
    "only the selected nodes count": (
        [
            pod("web", nodeSelector={"pool": "general"}),
            m.node(
                "a",
                taints=[
                    {
                        "key": "node.cloudprovider.kubernetes.io/uninitialized",
                        "effect": "NoSchedule",
                    }
                ],
            ),
            m.with_meta(m.node("b"), labels={"pool": "other"}),
        ],
        "broken",
        "the only node that it selects",
        "pool=general",
    ),
    "a workload that a canary tool keeps at 0": (
        [
            m.idle_deployment(),
            m.custom("Rollout", "demo", {"workloadRef": {"kind": "Deployment", "name": "web"}}),
        ],
        "fine",
        "rollout/demo",
        "kubectl",
    ),
    "a kubelet without a serving certificate": (
        [
            m.node("a"),
            made(
                "CertificateSigningRequest",
                "csr-1",
                {"signerName": "kubernetes.io/kubelet-serving", "username": "system:node:a"},
            )
            | {"apiVersion": "certificates.k8s.io/v1"},
        ],
        "hint",
        "csr-1, is not approved",
        "schedulable",
    ),
    "a critical priority without a quota": (
        [TASK, m.event(TASK, "FailedCreate", "insufficient quota to match these scopes")],
        "broken",
        "create a ResourceQuota",
        "pod template",
    ),
    "a name that is too long": (
        [
            TASK,
            m.event(
                TASK,
                "FailedCreate",
                'metadata.labels: Invalid value: "x": must be no more than 63 characters',
            ),
        ],
        "broken",
        "shorter name",
        "pod template",
    ),
    "a CNI plugin that crashes": (
        [
            STARTING,
            m.node("a"),
            m.event(STARTING, "FailedCreatePodSandBox", 'plugin type="agent" failed'),
            daemon_set(),
            o.owned(
                o.stuck(WEB, {"waiting": {"reason": "CrashLoopBackOff"}}), "DaemonSet", "agent"
            ),
        ],
        "broken",
        "pod/web is not ready",
        "containerd",
    ),
    "a CSI driver that leaves out the node": (
        [
            STARTING,
            m.node("a"),
            m.event(STARTING, "FailedMount", "driver name agent.csi.test not found in the list"),
            daemon_set(),
            o.owned(o.running("far", "10.244.3.1", "b"), "DaemonSet", "agent"),
        ],
        "broken",
        "make daemonset/agent",
        "install",
    ),
    "a claim that nothing uses yet": (
        [claim("disk"), DISK | {"volumeBindingMode": "WaitForFirstConsumer"}],
        "hint",
        "at its first use",
        "kubectl",
    ),
    "its Service": (
        [service("web", 80, 8080), m.idle_deployment(), SCALER],
        "fine",
        "is idle",
        "kubectl",
    ),
    "its Service while the last pod ends": (
        [
            service("web", 80, 8080),
            m.with_meta(WEB, deletionTimestamp=m.ago(-200), deletionGracePeriodSeconds=300),
            m.node("a"),
        ],
        "waiting",
        "is being deleted",
        "controller adds them",
    ),
    "its Ingress": (
        [ENTRY | ADDRESS, ALB, service("web", 80, 8080), m.idle_deployment(), SCALER],
        "fine",
        "has the address",
        "kubectl",
    ),
    "an Ingress of a workload that a person has stopped": (
        [ENTRY | ADDRESS, ALB, service("web", 80, 8080), m.idle_deployment()],
        "waiting",
        "kubectl scale",
        "idle",
    ),
    "a DaemonSet for Windows": (
        [daemon_set(**{"kubernetes.io/os": "windows"})],
        "fine",
        "no node matches",
        "What helps",
    ),
    "a DaemonSet for a label that no node has": (
        [daemon_set(gpu="yes")],
        "hint",
        "gpu=yes",
        "kubectl",
    ),
    "a Job in a queue": (
        [m.with_meta(SUSPENDED, labels={"kueue.x-k8s.io/queue-name": "team"})],
        "waiting",
        "the queue team",
        "kubectl",
    ),
    "an operator's Service without pods": (
        [m.owned(MISSPELT[0], DATABASE), WEB, m.node("a"), DATABASE],
        "hint",
        "database/db manages it",
        "kubectl",
    ),
    "an operator's failed attempt": (
        [m.owned(FAILED_JOB, DATABASE), DATABASE],
        "hint",
        "which owns it, is Ready",
        "create the Job again",
    ),
    "a field that a deployer manages": (
        [m.managed(MISSPELT[0], "kustomize-controller", "selector"), WEB],
        "broken",
        "kustomize-controller manages that part",
        "kubectl",
    ),
    "another field than it manages": (
        [m.managed(MISSPELT[0], "kustomize-controller", "ports"), WEB],
        "broken",
        "kubectl patch",
        "manages that part",
    ),
    "a finalizer whose controller fails": (
        [HELD, m.event(HELD, "DeleteFailed", "bucket is not empty")],
        "broken",
        "bucket is not empty",
        "kubectl",
    ),
    "a finalizer whose controller works": (
        [HELD, m.event(HELD, "Deleting", "emptying the bucket", normal=True)],
        "waiting",
        "emptying the bucket",
        "kubectl",
    ),
    "a binding for a controller of Kubernetes": (
        [
            made(
                "ClusterRoleBinding",
                "metrics",
                roleRef={"kind": "ClusterRole", "name": "view"},
                subjects=[
                    {
                        "kind": "ServiceAccount",
                        "name": "horizontal-pod-autoscaler",
                        "namespace": "kube-system",
                    }
                ],
            ),
            made("ClusterRole", "view"),
        ],
        "fine",
        "exists",
        "serviceaccount",
    ),
}


@pytest.mark.parametrize(("objects", "state", "says", "never"), CASES.values(), ids=CASES)
def test_evidence_from_other_controllers_changes_state_and_message(
    objects: list[Json], state: str, says: str, never: str
) -> None:
    answer = m.why(objects)
    text = format_text(answer)
    assert answer.state == state, text
    assert says in text
    assert never not in text
    assert any(each.fix for each in walk_answers(answer)) == ("  kubectl " in text)
    listed = run_survey(m.cluster(objects)).problems
    if state != "broken":
        assert [each.answer.cause for each in listed if each.answer.state == "broken"] == []


@pytest.mark.parametrize(
    ("objects", "events", "says"),
    [
        (
            [pod("db", volumes=MOUNTS), DATA, DISK, m.node("a")],
            [
                (DATA, "ProvisioningFailed", "UnauthorizedOperation", False),
                (DATA, "ProvisioningFailed", "rpc error: context deadline exceeded", False),
                (DATA, "ExternalProvisioning", "waiting for a volume", True),
            ],
            "UnauthorizedOperation",
        ),
        (
            [STARTING, m.node("a")],
            [
                (STARTING, "FailedAttachVolume", "Multi-Attach error for volume", False),
                (STARTING, "FailedMount", "timed out waiting for the condition", False),
            ],
            "Multi-Attach",
        ),
        (
            [task := made("Job", "task", job())],
            [
                (
                    task,
                    "FailedCreate",
                    'failed calling webhook "a.test": no endpoints available',
                    False,
                ),
                (task, "Resumed", "Job resumed", True),
            ],
            "failed calling webhook",
        ),
    ],
    ids=["a claim", "a mount", "a Job"],
)
def test_the_order_of_events_does_not_matter(
    objects: list[Json], events: list[tuple[Json, str, str, bool]], says: str
) -> None:
    texts = set()
    for order in permutations(events):
        dated = [
            m.event(about, reason, message, normal=normal, age_s=10 * (1 + age))
            for age, (about, reason, message, normal) in enumerate(order)
        ]
        texts.add(format_text(m.why([*objects, *dated])))
    (text,) = texts
    assert says in text.splitlines()[0]


@pytest.mark.parametrize(
    ("reasons", "state"),
    [
        ({"QuotaReserved": "Pending"}, "hint"),
        ({"QuotaReserved": "WaitingForQuota", "Admitted": "NoReservation"}, "hint"),
        ({"QuotaReserved": "ExceedsMaxQuota", "Admitted": "NoReservation"}, "broken"),
        ({"QuotaReserved": "Pending", "Ready": "Failed"}, "broken"),
        ({"QuotaReserved": "Pending", "Ready": "NoSuchImage"}, "broken"),
        ({"PodsReady": "WaitForStart", "QuotaReserved": "WaitingForQuota"}, "hint"),
        ({"PodsReady": "WaitForStart", "QuotaReserved": "Pending", "Admitted": "None"}, "hint"),
        ({"PodsReady": "WaitForStart", "QuotaReserved": "ExceedsMaxQuota"}, "broken"),
        ({}, "waiting"),
    ],
)
def test_suspended_job_waiting_in_a_kueue_queue_is_a_hint(
    reasons: dict[str, str], state: str
) -> None:
    queued = m.with_meta(SUSPENDED, labels={"kueue.x-k8s.io/queue-name": "team"})
    conditions = [m.condition(name, "False", why, "1 CPU more") for name, why in reasons.items()]
    objects = [queued, m.owned(m.custom("Workload", "job-task", conditions=conditions), queued)]
    assert ("1 CPU more" in format_text(m.why(objects))) == bool(reasons)
    assert [each.answer.state for each in run_survey(m.cluster(objects)).problems] == [state]


def test_unreadable_mesh_policy_downgrades_a_deny_to_a_hint() -> None:
    objects = [*BACKEND, policy("deny"), m.custom("MeshNetworkPolicy", "allow")]
    answer = m.why(objects, forbidden=("MeshNetworkPolicy",))
    assert (answer.state, answer.reason) == ("hint", "NetworkPolicyDenies")
    assert "meshnetworkpolicys in shop (you may not read them)" in answer.unchecked
