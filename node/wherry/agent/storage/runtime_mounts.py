"""Mounts that only some runtimes can make: image volumes, and recursive read-only mounts. Pure."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from wherry.agent.runtime.config import Mount
from wherry.agent.runtime.interface import ContainerRecord, Image, RuntimeFeatures
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.views import Container, Pod, VolumeMount

_RECURSIVE: Final = "wherry.io/recursive-read-only"


async def resolve_runtime_mounts(
    pod: Pod,
    container: Container,
    mounts: Sequence[Mount],
    features: RuntimeFeatures,
    handler: str,
    pull: Callable[[Container], Awaitable[Image]],
) -> tuple[Mount, ...]:
    """Complete a container's mounts: pull image volumes, and resolve `recursiveReadOnly`.

    Raises:
        ContainerConfigError: the runtime lacks a feature that a mount needs.
        ImageError: the image of a volume cannot be pulled.
    """
    images = {volume.name: volume.image for volume in pod.spec.volumes}
    recursive = features.for_handler(handler).recursive_readonly_mounts
    result = {mount.container_path: mount for mount in mounts}
    for asked in container.volume_mounts:
        if (mount := result.get(asked.path)) is None:
            continue  # a hollow node mounts nothing
        if (image := images.get(asked.name)) is not None:
            if not features.image_volumes:
                raise ContainerConfigError(
                    f'volume "{asked.name}" is an image volume, but those are not supported by '
                    "the runtime: they need containerd 2.1"
                )
            # The runtime would mount the whole image.
            if mount.image_sub_path and not features.image_sub_paths:
                raise ContainerConfigError(
                    f'volume "{asked.name}" is an image volume with a subPath, which is not '
                    "supported by the runtime: it needs containerd 2.2"
                )
            policy = image.pull_policy
            like = msgspec.structs.replace(
                container, image=image.reference, image_pull_policy=policy
            )
            mount = replace(mount, image=(await pull(like)).id)
        if asked.recursive_read_only == "Enabled" and not recursive:
            raise ContainerConfigError(
                f'failed to resolve recursive read-only mode: volume "{asked.name}" requested '
                "recursive read-only mode, but it is not supported by the runtime"
            )
        result[asked.path] = replace(
            mount, recursive_readonly=recursive and _wants_recursive_read_only(asked)
        )
    return tuple(result.values())


def _wants_recursive_read_only(mount: VolumeMount) -> bool:
    return mount.recursive_read_only in ("Enabled", "IfPossible")


def mount_annotations(mounts: Sequence[Mount]) -> dict[str, str]:
    """Return the container annotation that records whether a mount is recursively read-only.

    `mount_statuses` reads it to tell whether `IfPossible` was enabled.
    """
    return {_RECURSIVE: "true"} if any(mount.recursive_readonly for mount in mounts) else {}


def mount_statuses(container: Container, record: ContainerRecord | None) -> dict[str, object]:
    """Return `volumeMounts` for the status of a container that has mounts."""
    if not container.volume_mounts:
        return {}
    enabled = record is not None and _RECURSIVE in record.annotations
    statuses = []
    for mount in container.volume_mounts:
        mode = "Enabled" if enabled and _wants_recursive_read_only(mount) else "Disabled"
        more = {"readOnly": True, "recursiveReadOnly": mode} if mount.read_only else {}
        statuses.append({"name": mount.name, "mountPath": mount.mount_path, **more})
    return {"volumeMounts": statuses}
