"""Image volumes and recursive read-only mounts on runtimes that have only some of the features."""

import asyncio
from dataclasses import replace

import pytest

from support.objects.agent import pod, running
from wherry.agent.runtime.config import Mount
from wherry.agent.runtime.interface import HandlerFeatures, Image, RuntimeFeatures
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.storage.runtime_mounts import (
    mount_annotations,
    mount_statuses,
    resolve_runtime_mounts,
)

IMAGE = {"image": {"reference": "model:1"}}
WHOLE_IMAGES = RuntimeFeatures(image_volumes=True)


def mounting(source, **mount):
    container = {"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/m", **mount}]}
    return pod({"volumes": [{"name": "v", **source}], "containers": [container]})


def resolve(made, features, *mounts):
    async def pull(container):
        return Image("id")

    return asyncio.run(
        resolve_runtime_mounts(made, made.spec.containers[0], mounts, features, "", pull)
    )


def test_image_volume_needs_containerd_2_1_and_its_sub_path_2_2():
    assert resolve(mounting(IMAGE), WHOLE_IMAGES, Mount("/m", "")) == (Mount("/m", "", image="id"),)
    with pytest.raises(ContainerConfigError, match=r"containerd 2\.1"):
        resolve(mounting(IMAGE), RuntimeFeatures(), Mount("/m", ""))
    with pytest.raises(ContainerConfigError, match=r"containerd 2\.2"):
        resolve(mounting(IMAGE), WHOLE_IMAGES, Mount("/m", "", image_sub_path="a"))


def test_hollow_node_needs_no_runtime_feature():
    assert resolve(mounting(IMAGE), RuntimeFeatures()) == ()


def test_recursive_read_only_mount_is_made_where_the_runtime_can():
    features = RuntimeFeatures({"": HandlerFeatures(recursive_readonly_mounts=True)})
    made = mounting({"emptyDir": {}}, readOnly=True, recursiveReadOnly="Enabled")
    [mount] = resolve(made, features, Mount("/m", "/v"))
    assert mount.recursive_readonly


RECURSIVE = replace(
    running(), annotations=mount_annotations([Mount("/", "/", recursive_readonly=True)])
)
DISABLED = {"readOnly": True, "recursiveReadOnly": "Disabled"}


@pytest.mark.parametrize(
    ("mount", "record", "status"),
    [
        ({}, RECURSIVE, {}),
        ({"readOnly": True}, RECURSIVE, DISABLED),
        ({"readOnly": True, "recursiveReadOnly": "IfPossible"}, None, DISABLED),
    ],
)
def test_status_reports_recursive_read_only_only_for_read_only_mounts(mount, record, status):
    container = mounting({"emptyDir": {}}, **mount).spec.containers[0]
    assert mount_statuses(container, record) == {
        "volumeMounts": [{"name": "v", "mountPath": "/m", **status}]
    }


def test_container_without_mounts_has_no_volume_mounts_in_its_status():
    assert mount_statuses(pod({"containers": [{"name": "c"}]}).spec.containers[0], None) == {}
