"""Nodes, namespaces, configuration, events, and `kubectl proxy`."""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

from support.clients.kubectl_session import (
    NEWEST,
    OLDEST,
    Session,
    both_ends,
    every_build,
    with_builds,
)
from support.clusters.hollow import HollowCluster
from support.clusters.lab import get
from support.waiting import until


@pytest.fixture
def node(hollow: HollowCluster) -> Iterator[str]:
    """The name of a node, which is usable again in the end."""
    _, nodes = hollow.ask("/api/v1/nodes")
    name: str = nodes["items"][-1]["metadata"]["name"]
    yield name
    clean = {"spec": {"unschedulable": None, "taints": None}}
    path = f"/api/v1/nodes/{name}"
    merge = {"Content-Type": "application/merge-patch+json"}
    status, answer = hollow.ask(path, method="PATCH", body=clean, headers=merge)
    assert status == 200, answer


@every_build
def test_describe_node_shows_conditions_lease_and_capacity(kubectl: Session, node: str) -> None:
    kubectl.play(
        """
        $ describe node {node}                          # until
        Name: {node}
        Taints: <none>
        Unschedulable: false
        HolderIdentity: {node}
        MemoryPressure False *
        Ready True * KubeletReady *
        Capacity:
        pods: 110
        Non-terminated Pods: *
        Allocated resources:
        Events:
        """,
        node=node,
    )


@every_build
def test_drain_moves_deployment_pods_and_needs_force_for_bare_pods(
    kubectl: Session, node: str
) -> None:
    """Pods of a Deployment move; a pod that nobody would make again asks for --force."""
    kubectl("create", "deployment", "web", "--image=nginx:1", "--replicas=6")
    kubectl("rollout", "status", "deployment/web", "--timeout=90s")
    affinity = json.dumps({"spec": {"nodeName": node}})
    kubectl("run", "alone", "--image=nginx:1", f"--overrides={affinity}")
    kubectl.play(
        """
        $ drain {node} --ignore-daemonsets --timeout=20s            # exit 1
        node/{node} *
        ! *cannot delete*Pods *{namespace}/alone*
        $ drain {node} --ignore-daemonsets --force --timeout=90s
        node/{node} *
        ! *{namespace}/alone
        $ get node {node}
        {node} Ready,SchedulingDisabled <none> *
        $ rollout status deployment/web --timeout=90s
        deployment "web" successfully rolled out
        $ get pods --field-selector=spec.nodeName={node}            # until
        ! No resources found in {namespace} namespace.
        $ uncordon {node}
        node/{node} uncordoned
        $ get pod alone                                             # exit 1
        ! *pods "alone" not found
        """,
        node=node,
    )


@every_build
def test_kubectl_creates_and_describes_configuration_objects(kubectl: Session) -> None:
    kubectl.play(
        """
        $ create configmap settings --from-literal=colour=red --from-literal=size=2
        configmap/settings created
        $ get configmap settings -o jsonpath={.data.colour}
        red
        $ describe configmap settings
        Name: settings
        colour:
        red
        $ create secret generic keys --from-literal=password=letmein
        secret/keys created
        $ get secret keys -o jsonpath={.data.password}
        bGV0bWVpbg==
        $ describe secret keys
        Type: Opaque
        password: 7 bytes
        ~ *letmein*
        $ create secret docker-registry pull --docker-username=u --docker-password=p
        secret/pull created
        $ get secrets pull
        pull kubernetes.io/dockerconfigjson 1 *
        $ create serviceaccount robot
        serviceaccount/robot created
        $ create token robot                            # 1.27+
        ey*.ey*.*
        $ create token robot --duration=30m             # 1.27+
        ey*.ey*.*
        $ create token nobody                           # exit 1, 1.27+
        ! *serviceaccounts "nobody" not found
        $ describe serviceaccount robot
        Name: robot
        $ get configmap kube-root-ca.crt -o jsonpath={.data}    # until
        {"ca.crt":"-----BEGIN CERTIFICATE-----*
        $ delete configmap settings
        configmap "settings" deleted*
        $ delete secrets --all
        secret "keys" deleted*
        secret "pull" deleted*
        """
    )


@both_ends
def test_kubectl_creates_a_namespace_and_rejects_a_duplicate(kubectl: Session) -> None:
    kubectl.play(
        """
        $ create namespace {namespace}-more
        namespace/{namespace}-more created
        $ create namespace {namespace}-more             # exit 1
        ! Error from server (AlreadyExists): namespaces "{namespace}-more" already exists
        $ get namespace {namespace}-more
        NAME STATUS AGE
        {namespace}-more Active *
        $ run web --image=nginx:1 -n {namespace}-more
        pod/web created
        $ describe namespace {namespace}-more
        Name: {namespace}-more
        Status: Active
        $ get pods -A
        NAMESPACE NAME READY STATUS RESTARTS AGE
        {namespace}-more web *
        $ delete namespace {namespace}-more
        namespace "{namespace}-more" deleted
        $ get pods -n {namespace}-more
        ! No resources found in {namespace}-more namespace.
        $ run web --image=nginx:1 -n {namespace}-more   # exit 1
        ! Error from server (NotFound): namespaces "{namespace}-more" not found
        $ delete namespace kube-system                  # exit 1
        ! Error from server (Forbidden): namespaces "kube-system" is forbidden: this namespace may not be deleted
        """  # noqa: E501
    )


@every_build
def test_get_events_lists_the_events_of_a_new_deployment(kubectl: Session) -> None:
    kubectl.play(
        """
        $ create deployment web --image=nginx:1
        deployment.apps/web created
        $ get events                                    # until
        LAST SEEN TYPE REASON OBJECT MESSAGE
        * Normal Scheduled pod/web-* Successfully assigned {namespace}/web-* to *
        $ get events --field-selector=reason=ScalingReplicaSet,type=Normal      # until
        * Normal ScalingReplicaSet deployment/web Scaled up replica set web-* from 0 to 1
        ~ * Scheduled *
        $ events                                        # 1.27+
        LAST SEEN TYPE REASON OBJECT MESSAGE
        * Normal ScalingReplicaSet Deployment/web Scaled up replica set web-* from 0 to 1
        $ events --for deployment/web                   # 1.27+
        * Normal ScalingReplicaSet Deployment/web *
        ~ * Scheduled *
        $ events --types=Warning                        # 1.27+
        ! *No events found*
        $ get events -o wide
        LAST SEEN TYPE REASON OBJECT SUBOBJECT SOURCE MESSAGE FIRST SEEN COUNT NAME
        $ get events --sort-by=.metadata.creationTimestamp
        LAST SEEN TYPE REASON OBJECT MESSAGE
        """
    )


@pytest.mark.release
@with_builds(NEWEST, release=[OLDEST, (1, 27)])
def test_every_kind_is_described(kubectl: Session) -> None:
    """`kubectl describe` of each kind that is served reads other objects too; none may fail."""
    kubectl("create", "deployment", "web", "--image=nginx:1")
    kubectl("rollout", "status", "deployment/web", "--timeout=90s")
    kubectl("expose", "deployment", "web", "--port=80")
    kubectl("create", "configmap", "c")
    kubectl("create", "secret", "generic", "s")
    until(lambda: kubectl.json("endpointslices")["items"], "the EndpointSlice")
    # What goes between its list and its description is an error of kubectl's.
    until(lambda: not namespaces_on_their_way_out(kubectl), "the end of other tests' namespaces")
    names = kubectl("api-resources", "--verbs=get,list", "-o", "name").split()
    assert len(names) >= 14
    if kubectl.build < (1, 21):  # it asks for discovery.k8s.io/v1beta1, which is gone since 1.25
        names.remove("endpointslices.discovery.k8s.io")
    if (1, 29) <= kubectl.build < (1, 33):  # these know only its alpha and beta versions
        names.remove("servicecidrs.networking.k8s.io")
    for name in names:
        everywhere = () if name in {"pods", "deployments.apps"} else ("--all-namespaces",)
        output = kubectl.attempt("describe", name, *everywhere)
        assert output.code == 0, f"describe {name}: {output}"


def namespaces_on_their_way_out(kubectl: Session) -> list[Any]:
    every = kubectl.json("namespaces")["items"]
    return [one for one in every if one["status"]["phase"] == "Terminating"]


@both_ends
def test_kubectl_proxy_serves_the_api_over_plain_http(kubectl: Session) -> None:
    """Plain HTTP on the loopback for whatever has no certificate."""
    with kubectl.running("proxy", "--port=0") as proxying:
        assert proxying.stdout is not None
        line = proxying.stdout.readline()
        match = re.search(r"127\.0\.0\.1:(\d+)", line)
        assert match, line
        base = f"http://127.0.0.1:{match[1]}"
        assert "default" in (get(f"{base}/api/v1/namespaces/default") or "")
        assert get(f"{base}/api/v1/namespaces/none") is None
