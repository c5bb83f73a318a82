"""The files of ConfigMap, Secret, downward API and projected volumes, and what a pod needs for
them.
"""

import msgspec
import pytest

from support.objects.agent import pod
from wherry.agent.spec.environment import NodeFacts, ReferencedObjects
from wherry.agent.spec.views import ConfigMap, Secret
from wherry.agent.storage import projection
from wherry.agent.storage.projection import CertificateKeyPair, MountError, ProjectionSources

NODE = NodeFacts("n1", "10.0.0.1", cpu_millicores=2000)
OBJECTS = ReferencedObjects(
    {"m": msgspec.convert({"data": {"a": "1"}}, ConfigMap)},
    {"s": msgspec.convert({"data": {"a": "Mg=="}}, Secret)},
)
TOKEN = {"serviceAccountToken": {"path": "token"}}
NAME = {"path": "name", "fieldRef": {"fieldPath": "metadata.namespace"}}


def mounting(source, container=None, **spec):
    container = {"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]} | (
        container or {}
    )
    return pod({"volumes": [{"name": "v", **source}], "containers": [container], **spec})


def projected(*sources):
    return {"projected": {"sources": sources}}


def render(made, **more):
    tokens = dict.fromkeys(projection.wanted_tokens(made), "jwt")
    sources = ProjectionSources(OBJECTS, NODE, **{"tokens": tokens} | more)
    return projection.render_volume(made.spec.volumes[0], made, sources)


def items(**more):
    return [{"key": "a", "path": "x"} | more]


def cpu_limit(container):
    ref = {"containerName": container, "resource": "limits.cpu"}
    return {"downwardAPI": {"items": [{"path": "cpu", "resourceFieldRef": ref, "mode": 0o400}]}}


@pytest.mark.parametrize(
    ("source", "files"),
    [
        ({"configMap": {"name": "m"}}, [("a", b"1", 0o644)]),
        ({"configMap": {"name": "m", "items": items()}}, [("x", b"1", 0o644)]),
        ({"configMap": {"name": "m", "items": items(mode=0)}}, [("x", b"1", 0)]),
        ({"configMap": {"name": "m", "items": items(key="b"), "optional": True}}, []),
        ({"configMap": {"name": "gone", "optional": True}}, []),
        ({"secret": {"secretName": "s"}}, [("a", b"2", 0o644)]),
        ({"secret": {"secretName": "gone", "optional": True}}, []),
        (cpu_limit("c"), [("cpu", b"2", 0o400)]),
        ({"downwardAPI": {"items": [{"path": "empty"}]}}, [("empty", b"", 0o644)]),
        (
            projected(
                {"configMap": {"name": "m", "items": items()}}, {"secret": {"name": "s"}}, TOKEN
            ),
            [("x", b"1", 0o644), ("a", b"2", 0o644), ("token", b"jwt", 0o644)],
        ),
        (projected({"downwardAPI": {"items": [NAME]}}), [("name", b"ns", 0o644)]),
    ],
)
def test_volume_has_a_file_for_each_key_or_item(source, files):
    assert [(each.path, each.data, each.mode) for each in render(mounting(source))] == files


def test_other_volumes_and_a_token_that_is_not_issued_yet_have_no_files():
    assert render(mounting({"emptyDir": {}})) is None
    assert render(mounting(projected(TOKEN)), tokens={}) == []


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ({"configMap": {"name": "gone"}}, 'configmap "gone" not found'),
        ({"secret": {"secretName": "gone"}}, 'secret "gone" not found'),
        ({"secret": {"secretName": "s", "items": items(key="b")}}, "non-existent secret key: b"),
        (cpu_limit("gone"), "container gone not found"),
        *(
            ({"configMap": {"name": "m", "items": items(path=path)}}, "invalid path")
            for path in ("", "/etc/a", "a/../../b", "..data")
        ),
    ],
)
def test_missing_source_and_a_path_outside_the_volume_fail_the_mount(source, error):
    with pytest.raises(MountError, match=error):
        render(mounting(source))


@pytest.mark.parametrize(
    ("of_pod", "of_container", "of_init_container", "mode", "owner"),
    [
        ({"runAsUser": 7}, {}, {}, 0o600, 7),
        ({"runAsUser": 7}, {"runAsUser": 0}, {"runAsUser": 0}, 0o600, 0),
        ({"runAsUser": 7}, {"runAsUser": 8}, {}, 0o644, None),
        ({"fsGroup": 7}, {}, {}, 0o600, None),
    ],
)
def test_token_is_private_if_all_containers_can_still_read_it(
    of_pod, of_container, of_init_container, mode, owner
):
    init = [{"name": "i", "securityContext": of_init_container}]
    made = mounting(
        projected(TOKEN),
        {"securityContext": of_container},
        securityContext=of_pod,
        initContainers=init,
    )
    assert [(each.mode, each.owner) for each in render(made)] == [(mode, owner)]


def test_certificates_go_only_to_the_paths_that_are_named():
    made = mounting(
        projected({"clusterTrustBundle": {"path": "ca"}}, {"podCertificate": {"keyPath": "key"}})
    )
    files = render(made, certificates={0: b"ca", 1: CertificateKeyPair(b"key", b"chain")})
    assert [(each.path, each.data) for each in files] == [("ca", b"ca"), ("key", b"key")]


def test_agent_watches_every_config_map_and_secret_that_a_pod_names():
    container = {
        "envFrom": [{"configMapRef": {"name": "m1"}}, {"secretRef": {"name": "s1"}}],
        "env": [
            {"name": "a", "value": "1"},
            {"name": "b", "valueFrom": {"configMapKeyRef": {"name": "m2", "key": "k"}}},
            {"name": "c", "valueFrom": {"secretKeyRef": {"name": "s2", "key": "k"}}},
        ],
    }
    source = projected({"configMap": {"name": "m3"}}, {"secret": {"name": "s3"}})
    wanted = projection.wanted_objects(mounting(source, container))
    assert projection.wanted_tokens(mounting(source)) == []
    assert wanted.config_maps == {"m1", "m2", "m3"}
    assert wanted.secrets == {"s1", "s2", "s3"}
    assert projection.wanted_objects(mounting({"configMap": {"name": "m"}})).config_maps == {"m"}
    assert projection.wanted_objects(mounting({"secret": {"secretName": "s"}})).secrets == {"s"}


@pytest.mark.parametrize(
    ("source", "size_bytes"),
    [
        ({"configMap": {"name": "m"}}, 2048 + 1),
        ({"secret": {"secretName": "s"}}, 2048 + 4),
        ({"secret": {"secretName": "s", "items": items()}}, 2 * 2048 + 4),
        ({"secret": {"secretName": "s"}, "configMap": {"name": "gone"}}, 2048 + 4),
        (projected({"secret": {"name": "s"}}, {"secret": {"name": "gone"}}), 2048 + 4),
        (projected({"configMap": {"name": "m"}}), 2048 + 1),
        ({"downwardAPI": {"items": [NAME]}}, 2048),
    ],
)
def test_every_source_counts_for_the_size_limit_of_a_pods_volumes(source, size_bytes, monkeypatch):
    sources = ProjectionSources(OBJECTS, NODE)
    monkeypatch.setattr(projection, "MAX_BYTES", size_bytes)
    projection.check_size(mounting(source), sources)

    monkeypatch.setattr(projection, "MAX_BYTES", size_bytes - 1)
    with pytest.raises(MountError, match="hold more than"):
        projection.check_size(mounting(source), sources)
