"""What security contexts become in the CRI's messages, and what the node's admission lets in."""

import pytest

from support.objects.agent import pod
from wherry.agent.node.admission import admit
from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.pod.isolation.plugin import ROOT_IDS, free_root_id, with_isolation
from wherry.agent.pod.isolation.security import apparmor_profile
from wherry.agent.pod.isolation.sysctls import parse_allowed, why_forbidden
from wherry.agent.pod.lifecycle.sync_types import StartContainer
from wherry.agent.pod.runtime_config import NodePodSettings, container_config, sandbox_config
from wherry.agent.runtime.config import ROOT_ID_ANNOTATION, CgroupDriver, Mount
from wherry.agent.runtime.cri.requests import container_message, sandbox_message
from wherry.agent.runtime.interface import Image
from wherry.api.errors import ConfigError
from wherry.wire.cri import runtime_pb2 as pb

SETTINGS = NodePodSettings("/logs", seccomp_root="/agent/seccomp")
LOCAL = {"type": "Localhost", "localhostProfile": "own"}


@pytest.mark.parametrize("root_id", [0, 131072])
def test_security_context_fields_are_passed_to_the_runtime(root_id: int) -> None:
    whole = {
        "runAsGroup": 7,
        "seLinuxOptions": {"level": "s0:c1"},
        "supplementalGroupsPolicy": "Strict",
    }
    own = {"seccompProfile": LOCAL, "appArmorProfile": LOCAL, "procMount": "Unmasked"}
    spec = {"securityContext": whole, "containers": [{"name": "c", "securityContext": own}]}
    made = pod(spec, metadata={"annotations": {ROOT_ID_ANNOTATION: "1"}})
    outer = with_isolation(sandbox_config(made, 0, SETTINGS, CgroupDriver.CGROUPFS), "", root_id)
    start = StartContainer("c", 0, 0)
    image = Image("i", username="www")
    mounts = (Mount("/a", "/b"),)
    config = container_config(made, made.spec.containers[0], start, image, {}, mounts, SETTINGS)
    message = container_message(config, outer)
    got = message.linux.security_context
    assert (got.run_as_username, got.run_as_group.value) == ("www", 7)
    assert (got.seccomp.localhost_ref, got.apparmor.localhost_ref) == ("/agent/seccomp/own", "own")
    assert (got.selinux_options.level, got.supplemental_groups_policy) == ("s0:c1", pb.Strict)
    assert bool(got.masked_paths) == (not root_id), "/proc is open only in a user namespace"
    for ids in (got.namespace_options.userns_options.uids, message.mounts[0].gidMappings):
        assert [(m.host_id, m.length) for m in ids] == ([(root_id, 65536)] if root_id else [])
    assert sandbox_message(outer).annotations[ROOT_ID_ANNOTATION] == str(root_id)


def test_pods_of_different_nodes_get_different_user_namespace_ranges() -> None:
    assert len({free_root_id(f"pod-{n}", ()) for n in range(5)}) == 5


@pytest.mark.parametrize("free", [ROOT_IDS[0], ROOT_IDS[-1], None])
def test_the_last_free_user_namespace_range_is_found(free) -> None:
    assert free_root_id("pod", set(ROOT_IDS) - {free}) == free


def test_legacy_apparmor_annotation_is_honoured() -> None:
    annotations = {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}
    made = pod(
        {"securityContext": {"appArmorProfile": LOCAL}}, metadata={"annotations": annotations}
    )
    assert apparmor_profile(made, made.spec.containers[0]) == "Unconfined"


@pytest.mark.parametrize(
    ("name", "spec", "why"),
    [
        ("kernel/shm_rmid_forced", {}, ""),
        ("kernel.msgmax", {}, ""),
        ("kernel.sem", {}, '"kernel.sem" not allowlisted'),
        ("kernel.msgmax", {"hostIPC": True}, '"kernel.msgmax" not allowed with host IPC enabled'),
        ("net/a/eth0.1", {"hostNetwork": True}, '"net.a.eth0/1" not allowed with host Net enabled'),
    ],
)
def test_pod_sysctls_are_checked_against_the_allow_list(name, spec, why) -> None:
    made = pod({"securityContext": {"sysctls": [{"name": name}]}, **spec})
    assert why_forbidden(made, parse_allowed(["kernel.msg*, net.*"])) == why


@pytest.mark.parametrize("pattern", ["*", "kernel.*", "vm.swappiness"])
def test_non_namespaced_sysctls_cannot_be_allowed(pattern: str) -> None:
    with pytest.raises(ConfigError, match="not known to be namespaced"):
        parse_allowed([pattern])


@pytest.mark.parametrize(
    ("other", "fits"),
    [
        ({"hostIP": "127.0.0.2"}, True),
        ({"protocol": "UDP"}, True),
        ({"hostIP": "127.0.0.1"}, False),
        ({}, False),
    ],
)
def test_host_ports_collide_by_address_and_protocol(other, fits) -> None:
    a, b = (
        pod({"containers": [{"ports": [{"hostPort": 80, **p}]}]})
        for p in ({"hostIP": "127.0.0.1"}, other)
    )
    assert (admit(a, [b], NodeIdentity("n", "192.0.2.1"), None) is None) == fits
