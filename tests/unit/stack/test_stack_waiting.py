"""When a deploy succeeds and when it gives up, in virtual time."""

import pytest

from support.compose_model import stack_of
from wherry.stack.deploy_wait import DeployWaiter, StackSnapshot
from wherry.stack.model import COMPLETED
from wherry.stack.progress import failing_pods, keep_shared_addresses, kind_and_name

RUNNING = {"state": {"running": {}}, "ready": True}
PORTS = {"ports": [{"target": 22, "published": "22"}]}


def waiting(reason, message="", **more):
    return {"state": {"waiting": {"reason": reason, "message": message}}, **more}


def crashed(count, code=1):
    last = {"terminated": {"exitCode": code}}
    return waiting("CrashLoopBackOff", lastState=last, restartCount=count)


def observed(workload, container, of_pod=(), **status):
    """Return the workload and its one pod, as the cluster would show them."""
    ready = int(container.get("ready", 0))
    template = workload.object["spec"]["template"]
    ended = int(container.get("state", {}).get("terminated", {}).get("exitCode") == 0)
    counts = {"observedGeneration": 1, "replicas": 1, "updatedReplicas": 1}
    counts |= {"availableReplicas": ready, "ready": ready, "succeeded": ended}
    metadata = workload.object["metadata"] | {"generation": 1}
    names = {"name": f"{workload.name}-1", "namespace": "s", "uid": workload.name}
    statuses = [{"name": workload.name, "image": "x", **container}] if container else []
    pod = template | {"metadata": template["metadata"] | names}
    pod["status"] = {"containerStatuses": statuses, "conditions": of_pod, **status}
    return workload.object | {"metadata": metadata, "status": counts}, pod


def outcome(services, story, *, balancer=None, events=(), conditions=None, **status):
    """Look once a second; return the second of the end, and "ok" or the reason."""
    stack = stack_of(services)
    wait = DeployWaiter()
    published = [it for it in stack.objects.values() if it["spec"].get("type") == "LoadBalancer"]
    for now in range(400):
        pairs = [observed(it, story(it.name, now), **status) for it in stack.workloads]
        if conditions:
            pairs[0][0]["status"]["conditions"] = conditions(now)
        objects = [obj for obj, _ in pairs] + [it | {"status": balancer(now)} for it in published]
        seen = StackSnapshot(
            {kind_and_name(it): it for it in objects}, [pod for _, pod in pairs], events
        )
        wait.update_from_snapshot(now, stack.workloads, published, seen)
        if wait.failure or wait.settled:
            return now, wait.failure.why if wait.failure else "ok"
    return None, wait.late[0].why


def test_deploy_succeeds_after_ten_stable_seconds():
    assert outcome({"a": {}}, lambda _, now: RUNNING if now >= 5 else {}) == (15, "ok")


def test_a_container_that_crashes_after_three_seconds_is_no_success():
    def story(_, now):
        return RUNNING | {"restartCount": now // 20} if now % 20 < 3 else crashed(now // 20)

    second, why = outcome({"a": {}}, story)
    assert second == 83
    assert why.endswith("exit code 1; its output: kubectl logs -n s a-1 -c a")


def test_restarts_between_two_polls_are_detected():
    assert outcome({"a": {}}, lambda _, now: RUNNING | {"restartCount": min(now // 5, 3)}) == (
        25,
        "ok",
    )


def test_crashes_are_tolerated_while_another_service_starts():
    def story(name, now):
        if name == "db":
            return RUNNING if now >= 200 else {}
        return RUNNING if now >= 210 else crashed(now // 30)

    assert outcome({"db": {}, "app": {}}, story) == (220, "ok")


def test_service_exiting_with_code_0_gets_advice_to_set_restart_no():
    second, why = outcome({"a": {}}, lambda _, now: crashed(now // 10, code=0))
    assert second == 20
    assert why.endswith('give it restart: "no"')


@pytest.mark.parametrize(("awaited", "second"), [(True, 60), (False, 10)])
def test_deploy_waits_for_job_completion_only_if_a_service_depends_on_it(awaited, second):
    services = {"a": {"restart": "no"}}
    if awaited:
        services["b"] = {"depends_on": {"a": {"condition": COMPLETED}}}
    ended = {"state": {"terminated": {"exitCode": 0}}}
    story = lambda name, now: ended if name == "a" and now >= 50 else RUNNING  # noqa: E731
    assert outcome(services, story) == (second, "ok")


def event(reason, message):
    return {"involvedObject": {"uid": "a"}, "reason": reason, "message": message}


UNSCHEDULABLE = {"type": "PodScheduled", "reason": "Unschedulable", "message": "0/2 nodes"}
NO_FILE = event("FailedMount", "/a is not a file")


@pytest.mark.parametrize(
    ("container", "more", "second", "why"),
    [
        ({}, {"phase": "Failed", "reason": "SysctlForbidden"}, 0, "allowed-unsafe-sysctls"),
        ({}, {"phase": "Pending", "of_pod": [UNSCHEDULABLE]}, 60, "0/2 nodes"),
        ({}, {"phase": "Failed", "reason": "Evicted"}, None, "Evicted"),
        (waiting("ErrImagePull", "x: not found"), {}, 0, "not found"),
        (waiting("ErrImagePull", "connection refused"), {}, 180, "connection refused"),
        (
            waiting("ImagePullBackOff"),
            {"events": [event("Failed", 'Failed to pull image "x": pull access denied')]},
            0,
            "access denied",
        ),
        (waiting("ErrImageNeverPull"), {}, 0, "wherry image load"),
        (waiting("CreateContainerError", "no AppArmor"), {}, 15, "no AppArmor"),
        ({}, {"phase": "Pending", "events": [NO_FILE]}, 60, "/a is not a file"),
        ({}, {"phase": "Pending", "events": [NO_FILE, event("Pulling", "")]}, None, ""),
        ({"state": {"running": {}}}, {}, None, "fails its health check"),
    ],
)
def test_each_container_failure_has_its_own_timeout(container, more, second, why):
    found = outcome({"a": {}}, lambda *_: container, **more)
    assert found[0] == second
    assert why in found[1]


@pytest.mark.parametrize(("passed_at", "end"), [(0, (40, "ok")), (20, (20, "too slow"))])
def test_a_progress_deadline_counts_only_if_it_passes_in_this_deploy(passed_at, end):
    late = {"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"}
    found = outcome(
        {"a": {}},
        lambda _, now: RUNNING if now >= 30 else {},
        conditions=lambda now: [late | {"message": "too slow"}] if now >= passed_at else [],
    )
    assert found == end


def pending(reason):
    return {"conditions": [{"type": "wherry.io/LoadBalancer", "reason": reason, "message": reason}]}


def served(**port):
    ports = [{"port": 22, "protocol": "TCP", **port}]
    return {"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ports": ports}]}}


@pytest.mark.parametrize(
    ("balancer", "second", "why"),
    [
        (lambda _: pending("PortConflict"), 15, "publish another port"),
        (lambda now: pending("PortConflict") if now < 3 else served(), 110, "ok"),
        (lambda _: pending("NoNode"), 160, "NoNode"),
        (lambda _: served(error="wherry.io/PortConflict"), 15, "port 22/TCP is taken"),
        (lambda _: served(port=23), None, "port 22/TCP has no address"),
        (lambda _: {}, None, "no load balancer"),
    ],
)
def test_published_ports_need_addresses(balancer, second, why):
    found = outcome({"a": PORTS}, lambda _, now: RUNNING if now >= 100 else {}, balancer=balancer)
    assert found[0] == second
    assert why in found[1]


@pytest.mark.parametrize(("container", "replaced"), [(RUNNING, False), (crashed(9), True)])
def test_redeploy_replaces_pods_that_are_in_backoff(container, replaced):
    workload, pod = observed(stack_of({"a": {}}).workloads[0], container)
    assert bool(failing_pods(workload, [pod])) == replaced


def test_a_service_that_shares_its_address_keeps_its_traffic_policy():
    stack = stack_of({"a": PORTS})
    metadata = {"name": "a-published", "annotations": {"metallb.io/allow-shared-ip": "k"}}
    old = {"kind": "Service", "metadata": metadata, "spec": {"externalTrafficPolicy": "Cluster"}}
    keep_shared_addresses(stack, [old])
    assert stack.objects["Service", "a-published"]["spec"]["externalTrafficPolicy"] == "Cluster"


def test_the_port_of_a_service_that_has_ended_needs_no_address():
    ended = {"state": {"terminated": {"exitCode": 0}}}
    services = {"a": PORTS | {"restart": "no"}}
    assert outcome(services, lambda *_: ended, balancer=lambda _: pending("NoNode")) == (0, "ok")
