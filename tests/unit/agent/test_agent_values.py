"""Environment, resources, projections, configurations, admission, probes: values in, values out."""

import base64
from typing import Any

import msgspec
import pytest

from support.objects.agent import pod
from wherry.agent.images.puller import pull_policy
from wherry.agent.node.admission import admit
from wherry.agent.node.eviction.garbage import ImageGcPolicy, images_to_remove
from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.pod.isolation.security import effective_security
from wherry.agent.pod.lifecycle.sync_types import StartContainer
from wherry.agent.pod.runtime_config import (
    NodePodSettings,
    container_config,
    dns_settings,
    hosts_file,
    sandbox_config,
)
from wherry.agent.probe.results import ProbeCounter
from wherry.agent.resources.cgroups.resource_conversion import (
    container_resources,
    cpu_quota_us,
    cpu_shares,
    pod_cgroup,
)
from wherry.agent.resources.machine_info import Filesystem, ResourceSupply, parse_resolv_conf
from wherry.agent.runtime.config import CgroupDriver, DnsSettings
from wherry.agent.runtime.interface import Image
from wherry.agent.spec.environment import (
    ContainerConfigError,
    NodeFacts,
    ReferencedObjects,
    environment,
    expand,
    expand_all,
    field_value,
    referenced_variables,
    resource_value,
    service_variables,
)
from wherry.agent.spec.resources import qos_class
from wherry.agent.spec.views import ConfigMap, Container, Secret
from wherry.agent.storage.projection import (
    MountError,
    ProjectionSources,
    VolumeFile,
    check_size,
    render_volume,
    wanted_objects,
    wanted_tokens,
)
from wherry.api.objects import Node, Service

CGROUPFS = CgroupDriver.CGROUPFS
NODE = NodeFacts("n", "192.0.2.1", 4000, 8 << 30)
NONE = ReferencedObjects({}, {})
SETTINGS = NodePodSettings("/logs", host_dns=DnsSettings(("192.0.2.53",), ("example.org",)))


def of_spec(**container: Any) -> tuple[Any, Container]:
    made = pod({"containers": [{"name": "c", "image": "i:1", **container}]})
    return made, made.spec.containers[0]


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("$(A)", "1"),
        ("x$(A)y$(B)", "x1y2"),
        ("$(NONE)", "$(NONE)"),
        ("$$(A)", "$(A)"),
        ("$$$(A)", "$1"),
        ("$A ${A} $( A)", "$A ${A} $( A)"),
        ("$(a $(B)) $(A)", "$(a $(B)) 1"),
        ("$(($$ + 1))", "$(($$ + 1))"),
        ("100$", "100$"),
    ],
)
def test_variable_references_are_expanded(text: str, result: str) -> None:
    assert expand(text, {"A": "1", "B": "2"}) == result


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ({"configMapKeyRef": {"name": "x", "key": "k"}}, 'configmap "x" not found'),
        ({"secretKeyRef": {"name": "x", "key": "k"}}, 'secret "x" not found'),
        ({"configMapKeyRef": {"name": "m", "key": "k"}}, "couldn't find key k in ConfigMap ns/m"),
        ({"secretKeyRef": {"name": "s", "key": "k"}}, "couldn't find key k in Secret ns/s"),
        ({"fieldRef": {"fieldPath": "spec.nonsense"}}, "unsupported fieldPath: spec.nonsense"),
    ],
)
def test_missing_config_map_secret_or_key_is_named_in_the_error(
    source: dict[str, Any], message: str
) -> None:
    made, container = of_spec(env=[{"name": "X", "valueFrom": source}])
    references = ReferencedObjects({"m": ConfigMap()}, {"s": Secret()})
    with pytest.raises(ContainerConfigError) as caught:
        environment(made, container, references, NODE, ())
    assert str(caught.value) == message


@pytest.mark.parametrize("encoded", ["gP8=", "YQBi"])
def test_a_secret_that_is_not_text_never_becomes_a_variable(encoded: str) -> None:
    references = ReferencedObjects({}, {"s": Secret(data={"K": encoded, "TEXT": "w6Q="})})
    whole = [{"secretRef": {"name": "s"}}]
    key = {"name": "K", "valueFrom": {"secretKeyRef": {"name": "s", "key": "K"}}}
    for fields in ({"env": [key]}, {"envFrom": whole}):
        with pytest.raises(ContainerConfigError, match="variable K is not UTF-8 text"):
            environment(*of_spec(**fields), references, NODE, ())
    replaced = of_spec(envFrom=whole, env=[{"name": "K", "value": "x"}])
    assert environment(*replaced, references, NODE, ()) == {"K": "x", "TEXT": "ä"}


def test_env_overrides_env_from_and_resolves_in_order() -> None:
    made, container = of_spec(
        envFrom=[
            {"configMapRef": {"name": "m"}},
            {"secretRef": {"name": "s"}, "prefix": "S_"},
            {"configMapRef": {"name": "absent", "optional": True}},
        ],
        env=[{"name": "B", "value": "$(A)$(S_P)"}],
    )
    references = ReferencedObjects(
        {"m": ConfigMap(data={"A": "a", "B": "b", "1-a": "x"})},
        {"s": Secret(data={"P": base64.b64encode(b"p").decode()})},
    )
    assert environment(made, container, references, NODE, ()) == {
        "A": "a",
        "B": "ap",
        "S_P": "p",
        "1-a": "x",
    }


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("metadata.name", "p"),
        ("metadata.labels['a.b/c']", "1"),
        ("metadata.annotations['none']", ""),
        ("metadata.labels", 'a.b/c="1"\nq="say \\"hi\\""'),
        ("spec.nodeName", "n"),
        ("spec.serviceAccountName", "default"),
        ("status.hostIP", "192.0.2.1"),
        ("status.podIP", "10.0.0.2"),
        ("status.podIPs", "10.0.0.2,fd00::2"),
    ],
)
def test_downward_api_field_refs_resolve_to_pod_fields(path: str, value: str) -> None:
    made = pod(metadata={"labels": {"a.b/c": "1", "q": 'say "hi"'}})
    assert field_value(made, path, NODE, ("10.0.0.2", "fd00::2")) == value


@pytest.mark.parametrize(
    ("resource", "divisor", "value"),
    [
        ("limits.cpu", "0", "2"),
        ("limits.cpu", "1m", "1500"),
        ("limits.memory", "1Mi", "64"),
        ("requests.cpu", "1m", "250"),
        ("requests.memory", "1", "0"),
    ],
)
def test_resource_field_ref_divides_requests_and_limits_by_the_divisor(
    resource: str, divisor: str, value: str
) -> None:
    _, container = of_spec(
        resources={"limits": {"cpu": "1.5", "memory": "64Mi"}, "requests": {"cpu": "250m"}}
    )
    assert resource_value(container, resource, divisor, NODE) == value


def test_annotations_are_quoted_as_in_go() -> None:
    made = pod(metadata={"annotations": {"a": "é \t\r\n\x1b\xa0\U000e0001"}})
    quoted = r'a="é \t\r\n\x1b\u00a0\U000e0001"'
    assert field_value(made, "metadata.annotations", NODE, ()) == quoted


@pytest.mark.parametrize(
    ("of_pod", "of_init", "mode", "owner"),
    [
        ({}, {}, 0o400, None),
        ({"fsGroup": 5}, {}, 0o600, None),
        ({"runAsUser": 7}, {}, 0o600, 7),
        ({"runAsUser": 7}, {"runAsUser": 0}, 0o400, None),
        ({}, {"runAsUser": 7}, 0o400, None),
    ],
)
def test_token_file_is_owned_by_the_pods_single_run_as_user(
    of_pod: dict[str, int], of_init: dict[str, int], mode: int, owner: int | None
) -> None:
    source = {"projected": {"defaultMode": 0o400, "sources": [{"serviceAccountToken": {}}]}}
    init = {"name": "i", "securityContext": of_init, "volumeMounts": [{}]}
    made = pod({"securityContext": of_pod, "initContainers": [init], "volumes": [source]})
    sources = ProjectionSources(NONE, NODE, tokens={wanted_tokens(made)[0]: "t"})
    files = render_volume(made.spec.volumes[0], made, sources)
    assert files == [VolumeFile("token", b"t", mode, owner)]


def test_unset_limit_resolves_to_the_nodes_allocatable() -> None:
    _, container = of_spec()
    assert resource_value(container, "limits.memory", "1Gi", NODE) == "8"
    assert resource_value(container, "limits.cpu", "1", NODE) == "4"


def test_service_environment_variables_are_generated() -> None:
    def service(namespace: str, name: str, ip: str) -> Service:
        spec = {"clusterIP": ip, "ports": [{"port": 443, "name": "https"}]}
        meta = {"namespace": namespace, "name": name}
        return msgspec.convert({"metadata": meta, "spec": spec}, Service)

    services = [
        service("default", "kubernetes", "10.96.0.1"),
        service("ns", "my-db", "10.96.0.2"),
        service("ns", "six", "fd00::2"),
        service("ns", "headless", "None"),
        service("other", "x", "10.96.0.3"),
    ]
    with_links = service_variables(services, "ns", links=True)
    assert with_links["KUBERNETES_SERVICE_HOST"] == "10.96.0.1"
    assert with_links["MY_DB_SERVICE_PORT_HTTPS"] == "443"
    assert with_links["MY_DB_PORT_443_TCP_ADDR"] == "10.96.0.2"
    assert with_links["MY_DB_PORT"] == "tcp://10.96.0.2:443"
    assert with_links["SIX_PORT"] == "tcp://[fd00::2]:443"
    assert not any(name.startswith(("HEADLESS", "X_")) for name in with_links)
    without = service_variables(services, "ns", links=False)
    assert {n.split("_")[0] for n in without} == {"KUBERNETES"}


@pytest.mark.parametrize(
    ("resources", "qos", "oom"),
    [
        ({}, "BestEffort", 1000),
        ({"limits": {"cpu": "1", "memory": "1Gi"}}, "Guaranteed", -997),
        ({"requests": {"memory": "2Gi"}}, "Burstable", 750),
        ({"limits": {"memory": "1Gi"}}, "Burstable", 875),
        (
            {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "1Gi"}},
            "Burstable",
            875,
        ),
        ({"requests": {"memory": "1Ki"}}, "Burstable", 999),
    ],
)
def test_qos_class_and_oom_score_follow_from_resources(
    resources: dict[str, Any], qos: str, oom: int
) -> None:
    made, container = of_spec(resources=resources)
    assert qos_class(made) == qos
    assert container_resources(made, container, 8 << 30).oom_score_adj == oom


@pytest.mark.parametrize(
    ("millicores", "shares", "quota"),
    [(0, 2, 0), (1, 2, 1000), (250, 256, 25_000), (4000, 4096, 400_000)],
)
def test_millicores_convert_to_cpu_shares_and_quota(
    millicores: int, shares: int, quota: int
) -> None:
    assert (cpu_shares(millicores), cpu_quota_us(millicores)) == (shares, quota)


def test_pod_cgroup_limits_follow_from_container_resources() -> None:
    limits = {"limits": {"cpu": "500m", "memory": "64Mi"}}
    made = pod(
        {
            "containers": [{"name": n, "image": "i", "resources": limits} for n in "ab"],
            "initContainers": [
                {"name": "i", "image": "i", "resources": {"limits": {"cpu": "2", "memory": "1Mi"}}}
            ],
        }
    )
    cgroup = pod_cgroup(made, "/lab", CGROUPFS)
    assert cgroup.path == "/lab/kubepods/podu"
    assert cgroup.cpu_quota_us == 200_000  # the init container's is larger than their sum
    assert cgroup.memory_limit_bytes == 128 << 20
    assert pod_cgroup(pod(), "", CGROUPFS).path == "/kubepods/besteffort/podu"
    assert pod_cgroup(pod(), "", CGROUPFS).memory_limit_bytes == 0


def volume(**source: Any) -> tuple[Any, Any]:
    made = pod({"volumes": [{"name": "v", **source}]})
    return made, made.spec.volumes[0]


SOURCES = ProjectionSources(
    ReferencedObjects(
        {"m": ConfigMap(data={"a": "1"}, binary_data={"b": base64.b64encode(b"\0").decode()})},
        {"s": Secret(data={"k": base64.b64encode(b"K").decode()})},
    ),
    NODE,
    ("10.0.0.2",),
)


@pytest.mark.parametrize(
    ("source", "files"),
    [
        (
            {"configMap": {"name": "m"}},
            [VolumeFile("a", b"1", 0o644), VolumeFile("b", b"\0", 0o644)],
        ),
        (
            {"configMap": {"name": "m", "items": [{"key": "a", "path": "x/y", "mode": 256}]}},
            [VolumeFile("x/y", b"1", 0o400)],
        ),
        (
            {"configMap": {"name": "m", "items": [{"key": "a", "path": "./x//y"}]}},
            [VolumeFile("x/y", b"1", 0o644)],
        ),
        ({"configMap": {"name": "none", "optional": True}}, []),
        ({"secret": {"secretName": "s", "defaultMode": 292}}, [VolumeFile("k", b"K", 0o444)]),
        (
            {"downwardAPI": {"items": [{"path": "ip", "fieldRef": {"fieldPath": "status.podIP"}}]}},
            [VolumeFile("ip", b"10.0.0.2", 0o644)],
        ),
        (
            {"projected": {"sources": [{"secret": {"name": "s"}}, {"configMap": {"name": "m"}}]}},
            [
                VolumeFile("k", b"K", 0o644),
                VolumeFile("a", b"1", 0o644),
                VolumeFile("b", b"\0", 0o644),
            ],
        ),
        ({"emptyDir": {}}, None),
        ({"hostPath": {"path": "/x"}}, None),
    ],
)
def test_volume_sources_render_to_the_expected_files(
    source: dict[str, Any], files: list[VolumeFile] | None
) -> None:
    made, of = volume(**source)
    assert render_volume(of, made, SOURCES) == files


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ({"configMap": {"name": "x"}}, 'configmap "x" not found'),
        ({"secret": {"secretName": "x"}}, 'secret "x" not found'),
        (
            {"configMap": {"name": "m", "items": [{"key": "zz", "path": "p"}]}},
            "configmap references non-existent config key: zz",
        ),
        (
            {"secret": {"secretName": "s", "items": [{"key": "zz", "path": "p"}]}},
            "references non-existent secret key: zz",
        ),
        (
            {"configMap": {"name": "m", "items": [{"key": "a", "path": "../p"}]}},
            "invalid path: ../p",
        ),
        ({"configMap": {"name": "m", "items": [{"key": "a", "path": "/p"}]}}, "invalid path: /p"),
        ({"configMap": {"name": "m", "items": [{"key": "a", "path": "..d"}]}}, "invalid path: ..d"),
    ],
)
def test_unrenderable_volume_raises_a_mount_error(source: dict[str, Any], message: str) -> None:
    made, of = volume(**source)
    with pytest.raises(MountError, match=f"^{message}$".replace(".", r"\.")):
        render_volume(of, made, SOURCES)


def test_referenced_config_maps_secrets_and_tokens_are_collected() -> None:
    made = pod(
        {
            "imagePullSecrets": [{"name": "pull"}],
            "containers": [
                {
                    "name": "c",
                    "image": "i",
                    "volumeMounts": [{"name": name} for name in "abc"],
                    "envFrom": [{"configMapRef": {"name": "m1"}}, {"secretRef": {"name": "s1"}}],
                    "env": [
                        {"name": "x", "valueFrom": {"configMapKeyRef": {"name": "m2", "key": "k"}}},
                        {"name": "y", "valueFrom": {"secretKeyRef": {"name": "s2", "key": "k"}}},
                    ],
                }
            ],
            "volumes": [
                {"name": "a", "configMap": {"name": "m3"}},
                {"name": "b", "secret": {"secretName": "s3"}},
                {"name": "unused", "secret": {"secretName": "s5"}},
                {
                    "name": "c",
                    "projected": {
                        "sources": [
                            {"configMap": {"name": "m4"}},
                            {"secret": {"name": "s4"}},
                            {"serviceAccountToken": {"audience": "x"}},
                        ]
                    },
                },
            ],
        }
    )
    wanted = wanted_objects(made)
    assert wanted.config_maps == {"m1", "m2", "m3", "m4"}
    assert wanted.secrets == {"pull", "s1", "s2", "s3", "s4"}
    assert [t.audience for t in wanted_tokens(made)] == ["x"]


CLUSTER = ("ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "example.org")


@pytest.mark.parametrize(
    ("spec", "settings"),
    [
        ({}, DnsSettings(("10.96.0.10",), CLUSTER, ("ndots:5",))),
        ({"dnsPolicy": "Default"}, SETTINGS.host_dns),
        ({"hostNetwork": True}, SETTINGS.host_dns),
        (
            {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"},
            DnsSettings(("10.96.0.10",), CLUSTER, ("ndots:5",)),
        ),
        (
            {
                "dnsPolicy": "None",
                "dnsConfig": {
                    "nameservers": ["1.1.1.1"],
                    "searches": ["a"],
                    "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}],
                },
            },
            DnsSettings(("1.1.1.1",), ("a",), ("ndots:2", "edns0")),
        ),
        (
            {"dnsConfig": {"options": [{"name": "ndots", "value": "2"}]}},
            DnsSettings(("10.96.0.10",), CLUSTER, ("ndots:2",)),
        ),
    ],
)
def test_pod_dns_settings_follow_from_dns_policy_and_config(
    spec: dict[str, Any], settings: DnsSettings
) -> None:
    assert dns_settings(pod(spec), SETTINGS) == settings


def test_sandbox_config_and_hosts_file_follow_from_the_pod() -> None:
    made = pod(
        {
            "hostname": "web",
            "containers": [
                {
                    "name": "c",
                    "image": "i",
                    "ports": [{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}],
                }
            ],
        },
        metadata={"labels": {"app": "x"}},
    )
    config = sandbox_config(made, 3, SETTINGS, CGROUPFS)
    assert (config.attempt, config.hostname) == (3, "web")
    assert config.log_directory == "/logs/ns_p_u"
    assert [(p.container_port, p.host_port) for p in config.ports] == [(80, 8080)]
    assert config.labels["io.kubernetes.pod.uid"] == "u"
    assert config.labels["app"] == "x"
    debugged = pod({"ephemeralContainers": [{"securityContext": {"privileged": True}}]})
    assert sandbox_config(debugged, 0, SETTINGS, CGROUPFS).privileged
    assert not config.privileged
    on_host = sandbox_config(pod({"hostNetwork": True}), 0, SETTINGS, CGROUPFS)
    assert on_host.hostname == ""  # the runtime refuses one without a UTS namespace of its own
    assert on_host.namespaces.host_network
    assert "10.0.0.2\tp.sub.ns.svc.cluster.local\tp\n" in hosts_file(
        pod({"subdomain": "sub"}), ("fd00::2", "10.0.0.2"), SETTINGS
    )


IMAGE = Image("sha256:1", ("i:1",))


def test_container_config_follows_from_the_container_spec() -> None:
    made, container = of_spec(command=["run", "$(A)"], args=["$$(A)"], tty=True)
    start = StartContainer("c", 2, 20.0)
    config = container_config(made, container, start, IMAGE, {"A": "x"}, (), SETTINGS)
    assert (config.command, config.args) == (("run", "x"), ("$(A)",))
    assert config.log_path == "c/2.log"
    assert config.annotations["wherry.io/restart-backoff-seconds"] == "20"
    assert config.annotations["io.kubernetes.pod.terminationGracePeriod"] == "30"
    assert config.security.seccomp == "RuntimeDefault"


def test_container_security_context_overrides_the_pods() -> None:
    whole = {"runAsUser": 5, "fsGroup": 7, "supplementalGroups": [8], "runAsGroup": 6}
    own = {
        "runAsUser": 9,
        "allowPrivilegeEscalation": False,
        "seccompProfile": {"type": "Unconfined"},
        "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]},
    }
    made = pod(
        {
            "securityContext": whole,
            "containers": [{"name": "c", "image": "i", "securityContext": own}],
        }
    )
    got = effective_security(made, made.spec.containers[0], IMAGE, "RuntimeDefault")
    assert (got.run_as_user, got.run_as_group, got.supplemental_groups) == (9, 6, (8, 7))
    assert (got.no_new_privs, got.seccomp) == (True, "Unconfined")
    assert (got.add_capabilities, got.drop_capabilities) == (("NET_ADMIN",), ("ALL",))
    made, container = of_spec(securityContext={"privileged": True})
    got = effective_security(made, container, IMAGE, "RuntimeDefault")
    assert (got.privileged, got.seccomp) == (True, "Unconfined")


@pytest.mark.parametrize(
    ("context", "image", "message"),
    [
        ({"runAsUser": 0}, IMAGE, "breaks non-root policy"),
        ({}, Image("x", username="www"), "non-numeric user (www)"),
        ({}, IMAGE, "image will run as root"),
        ({}, Image("x", uid=1000), ""),
        ({"runAsUser": 1}, IMAGE, ""),
    ],
)
def test_run_as_non_root_rejects_a_container_running_as_root(
    context: dict[str, Any], image: Image, message: str
) -> None:
    made, container = of_spec(securityContext={"runAsNonRoot": True, **context})
    if not message:
        assert (
            effective_security(made, container, image, "RuntimeDefault").seccomp == "RuntimeDefault"
        )
        return
    with pytest.raises(ContainerConfigError) as caught:
        effective_security(made, container, image, "RuntimeDefault")
    assert message in str(caught.value)


def test_node_admission_checks_pod_count_host_ports_and_node_selector() -> None:
    identity = NodeIdentity("n", "192.0.2.1", max_pods=1)
    node = msgspec.convert({"metadata": {"name": "n", "labels": {"disk": "ssd"}}}, Node)
    port = {"containers": [{"name": "c", "image": "i", "ports": [{"hostPort": 80}]}]}
    assert admit(pod(), [], identity, node) is None
    full = admit(pod(), [pod()], identity, node)
    assert full is not None
    assert full.reason == "OutOfpods"
    assert admit(pod(), [pod(status={"phase": "Succeeded"})], identity, node) is None
    roomy = NodeIdentity("n", "192.0.2.1")
    taken = admit(pod(port), [pod(port)], roomy, node)
    assert taken is not None
    assert taken.reason == "NodePorts"
    elsewhere = admit(pod({"nodeSelector": {"disk": "hdd"}}), [], roomy, node)
    assert elsewhere is not None
    assert elsewhere.reason == "NodeAffinity"
    assert admit(pod({"nodeSelector": {"disk": "ssd"}}), [], roomy, node) is None


@pytest.mark.parametrize(
    ("answers", "verdicts"),
    [
        ("++", [None, True]),
        ("---", [None, None, False]),
        ("--+--", [None, None, None, None, None]),
        ("---++", [None, None, False, None, True]),
        ("----", [None, None, False, False]),
    ],
)
def test_probe_verdict_follows_success_and_failure_thresholds(
    answers: str, verdicts: list[bool | None]
) -> None:
    counter = ProbeCounter(success_threshold=2, failure_threshold=3)
    got = []
    for answer in answers:
        counter, verdict = counter.record_result(answer == "+")
        got.append(verdict)
    assert got == verdicts


@pytest.mark.parametrize(
    ("image", "policy"),
    [
        ("nginx", "Always"),
        ("nginx:latest", "Always"),
        ("nginx:1", "IfNotPresent"),
        ("host:5000/nginx", "Always"),
        ("nginx@sha256:abc", "IfNotPresent"),
    ],
)
def test_default_pull_policy_follows_from_the_image_tag(image: str, policy: str) -> None:
    assert pull_policy(Container(image=image)) == policy


@pytest.mark.parametrize(
    ("share", "gone"),
    [(0.84, []), (0.86, ["old"]), (0.90, ["old", "mid"]), (1.0, ["old", "mid", "new"])],
)
def test_image_gc_removes_least_recently_used_images_as_the_disk_fills(
    share: float, gone: list[str]
) -> None:
    images = [
        Image(n, digests=(f"{n}@sha256:1",), size_bytes=60, pinned=n == "pause")
        for n in ("new", "old", "used", "mid", "pause", "young")
    ]
    used_at = {"old": 1.0, "mid": 2.0, "new": 3.0, "young": 80.0}
    used = round(share * 1000)
    disk = Filesystem(ResourceSupply(1000, 1000 - used), ResourceSupply(0, 0), used)
    chosen = images_to_remove(
        images, {"used@sha256:1"}, used_at, now=199.0, disk=disk, policy=ImageGcPolicy()
    )
    assert [i.id for i in chosen] == gone


@pytest.mark.parametrize("loaded", [False, True])
def test_image_gc_spares_an_image_loaded_from_an_archive(loaded: bool) -> None:
    images = [Image("loaded", ("shop:1",)), Image("replaced")]
    disk = Filesystem(ResourceSupply(1000, 100), ResourceSupply(0, 0), 900)
    chosen = images_to_remove(
        images, (), {}, now=999, disk=disk, policy=ImageGcPolicy(), loaded=loaded
    )
    assert chosen == (images if loaded else images[1:])


def test_resolv_conf_is_parsed_into_servers_searches_and_options() -> None:
    text = (
        "# x\nsearch a b\nnameserver 1.1.1.1\nnameserver 8.8.8.8\noptions edns0 trust-ad\n"
        "search c\n"
    )
    wanted = DnsSettings(("1.1.1.1", "8.8.8.8"), ("c",), ("edns0", "trust-ad"))
    assert parse_resolv_conf(text) == wanted
    assert parse_resolv_conf("search .\n").searches == ()
    assert parse_resolv_conf("search lan. . home.arpa\n").searches == ("lan", "home.arpa")


@pytest.mark.parametrize(
    "fields",
    [
        {"env": [{"name": "A", "value": "$(A)$(A)x"}] * 24},
        {
            "env": [{"name": "A", "value": "$(BIG)" * 20}],
            "envFrom": [{"configMapRef": {"name": "m"}}],
        },
        {"envFrom": [{"configMapRef": {"name": "m"}, "prefix": f"P{n}"} for n in range(20)]},
        {
            "env": [
                {"name": f"V{n}", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "BIG"}}}
                for n in range(20)
            ]
        },
    ],
)
def test_a_small_pod_cannot_make_a_huge_environment(fields: dict[str, Any]) -> None:
    references = ReferencedObjects({"m": ConfigMap(data={"BIG": "x" * 500_000})}, {})
    with pytest.raises(ContainerConfigError, match="more than 6 MiB"):
        environment(*of_spec(**fields), references, NODE, ())


def test_argument_expansion_is_bounded_in_size_and_time() -> None:
    with pytest.raises(ContainerConfigError, match="more than 6 MiB"):
        expand_all(["$(BIG)"] * 20, {"BIG": "x" * 500_000})
    text = "$(A)" + "$(" * 500_000 + "$$"
    assert (expand(text, {"A": "1"}), referenced_variables(text)) == ("1" + text[4:-1], {"A"})


@pytest.mark.parametrize(
    "source",
    [
        lambda n: {"configMap": {"name": "m", "items": [{"key": "a", "path": "p"}] * n}},
        lambda n: {"secret": {"secretName": "s", "items": [{"key": "a", "path": "p"}] * n}},
        lambda n: {"projected": {"sources": [{"secret": {"name": "s"}}] * n}},
    ],
)
def test_a_large_key_cannot_be_mounted_thousands_of_times(source: Any) -> None:
    large = {"a": "A" * (1 << 20)}
    sources = ProjectionSources(
        ReferencedObjects({"m": ConfigMap(data=large)}, {"s": Secret(data=large)}), NODE
    )

    def check(count: int) -> None:
        mounting = {"name": "c", "volumeMounts": [{"name": "v"}]}
        check_size(
            pod({"containers": [mounting], "volumes": [{"name": "v", **source(count)}]}), sources
        )

    check(60)
    with pytest.raises(MountError, match="more than 64 MiB"):
        check(5000)
