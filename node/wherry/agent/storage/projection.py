"""The files of a ConfigMap, Secret, downward API, token or certificate volume.

Pure: the objects are given. The adapter that writes them is `drivers/projected.py`.
"""

import base64
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import PurePosixPath
from typing import Final

from wherry.agent.spec.environment import NodeFacts, ReferencedObjects, field_value, resource_value
from wherry.agent.spec.views import Container, Pod
from wherry.agent.spec.volume_views import (
    CertificateProjection,
    DownwardSource,
    KeyToPath,
    Projection,
    TokenProjection,
    Volume,
)
from wherry.api.errors import WherryError

MAX_BYTES: Final = 64 << 20
"""The most that a pod's rendered volumes hold. The agent keeps it in memory and writes it, outside
the pod's limits, and a pod can name one large key thousands of times."""
_FILE_BYTES: Final = 2048
"""What each file counts besides its content, which also bounds their number."""
_NO_CONFIG_KEY: Final = "configmap references non-existent config key"
_NO_SECRET_KEY: Final = "references non-existent secret key"  # noqa: S105


class MountError(WherryError):
    """A volume cannot be made (event FailedMount); retried."""


@dataclass(frozen=True, slots=True)
class VolumeFile:
    """A file of a volume, by its path below the volume."""

    path: str
    data: bytes
    mode: int
    owner: int | None = None


@dataclass(frozen=True, slots=True)
class ReferencedNames:
    """The names of the ConfigMaps and Secrets that a pod refers to in its namespace."""

    config_maps: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, repr=False)
class CertificateKeyPair:
    """A private key and its certificate chain, PEM."""

    key: bytes
    chain: bytes


@dataclass(frozen=True, slots=True)
class ProjectionSources:
    """The input from which volumes are rendered.

    `tokens` are by their projection. `certificates` has the credentials and trust bundles of one
    volume, by the index of their source.
    """

    references: ReferencedObjects
    node: NodeFacts
    pod_ips: tuple[str, ...] = ()
    tokens: Mapping[TokenProjection, str] = field(default_factory=dict)
    certificates: Mapping[int, CertificateKeyPair | bytes] = field(default_factory=dict)


def wanted_objects(pod: Pod) -> ReferencedNames:
    """Return every ConfigMap and Secret that the pod's volumes, environment and pulls name."""
    config_maps: set[str] = set()
    secrets = {ref.name for ref in pod.spec.image_pull_secrets}
    for container in (
        *pod.spec.init_containers,
        *pod.spec.containers,
        *pod.spec.ephemeral_containers,
    ):
        _collect_env(container, config_maps, secrets)
    for volume in pod.spec.used_volumes:
        if volume.config_map is not None:
            config_maps.add(volume.config_map.name)
        if volume.secret is not None:
            secrets.add(volume.secret.secret_name)
        for source in _projections(volume):
            if source.config_map is not None:
                config_maps.add(source.config_map.name)
            if source.secret is not None:
                secrets.add(source.secret.name)
    return ReferencedNames(frozenset(config_maps), frozenset(secrets))


def _collect_env(container: Container, config_maps: set[str], secrets: set[str]) -> None:
    for source in container.env_from:
        if source.config_map_ref is not None:
            config_maps.add(source.config_map_ref.name)
        if source.secret_ref is not None:
            secrets.add(source.secret_ref.name)
    for variable in container.env:
        ref = variable.value_from
        if ref is not None and ref.config_map_key_ref is not None:
            config_maps.add(ref.config_map_key_ref.name)
        if ref is not None and ref.secret_key_ref is not None:
            secrets.add(ref.secret_key_ref.name)


def _projections(volume: Volume) -> Sequence[Projection]:
    return volume.projected.sources if volume.projected is not None else ()


def wanted_tokens(pod: Pod) -> list[TokenProjection]:
    """Return the ServiceAccount tokens that the pod's volumes need."""
    return [
        source.service_account_token
        for volume in pod.spec.used_volumes
        for source in _projections(volume)
        if source.service_account_token is not None
    ]


def check_size(pod: Pod, sources: ProjectionSources) -> None:
    """Raise `MountError` if the pod's rendered volumes would exceed `MAX_BYTES`."""
    room = MAX_BYTES
    for size in _estimated_file_sizes(pod, sources):
        room -= size + _FILE_BYTES
        if room < 0:
            raise MountError(
                "the pod's configMap, secret, downwardAPI and projected volumes hold more than "
                f"{MAX_BYTES >> 20} MiB: mount each object once, and keep large files in a PVC"
            )


def _estimated_file_sizes(pod: Pod, sources: ProjectionSources) -> Iterator[int]:
    """Yield an estimate of the size of each file in the pod's rendered volumes.

    An object of which only some keys become files gets an estimate too, because the whole object is
    decoded for a moment.
    """
    references = sources.references

    @cache
    def value_lengths(name: str, *, secret: bool) -> dict[str, int]:
        if secret:
            data = references.secrets[name].data if name in references.secrets else {}
        elif (found := references.config_maps.get(name)) is not None:
            data = {**found.data, **found.binary_data}
        else:
            data = {}
        return {key: len(text) for key, text in data.items()}

    def object_file_sizes(name: str, items: Sequence[KeyToPath], *, secret: bool) -> Iterator[int]:
        known = value_lengths(name, secret=secret)
        # With `items`, the whole object is still decoded for a moment.
        yield from [sum(known.values()) // 16] if items else known.values()
        yield from (known.get(item.key, 0) for item in items)

    meta = pod.metadata
    largest = sum(map(len, (*meta.annotations, *meta.annotations.values(), *meta.labels.values())))
    for volume in pod.spec.used_volumes:
        if volume.secret is not None:
            yield from object_file_sizes(
                volume.secret.secret_name, volume.secret.items, secret=True
            )
        parts: list[Volume | Projection] = [volume, *_projections(volume)]
        for part in parts:
            if part.config_map is not None:
                yield from object_file_sizes(
                    part.config_map.name, part.config_map.items, secret=False
                )
            if isinstance(part, Projection) and part.secret is not None:
                yield from object_file_sizes(part.secret.name, part.secret.items, secret=True)
            if part.downward_api is not None:
                yield from (largest for _ in part.downward_api.items)


def render_volume(volume: Volume, pod: Pod, sources: ProjectionSources) -> list[VolumeFile] | None:
    """Return the files of a volume; None for a type of volume that has no rendered files.

    Raises:
        MountError: an object or key that is not optional is missing.
    """
    if volume.config_map is not None:
        of = volume.config_map
        data = _config_map_data(of.name, sources.references, optional=of.optional)
        return _files_from_items(
            data, of.items, of.default_mode, _NO_CONFIG_KEY, optional=of.optional
        )
    if volume.secret is not None:
        secret = volume.secret
        data = _secret_data(secret.secret_name, sources.references, optional=secret.optional)
        return _files_from_items(
            data, secret.items, secret.default_mode, _NO_SECRET_KEY, optional=secret.optional
        )
    if volume.downward_api is not None:
        down = volume.downward_api
        return _downward_api_files(down, down.default_mode, pod, sources)
    if volume.projected is not None:
        mode = volume.projected.default_mode
        files = [_render_projection(s, mode, pod, sources) for s in volume.projected.sources]
        for index, content in sources.certificates.items():
            named = _certificate_files(volume.projected.sources[index], content)
            files.append([_credential_file(path, data, mode, pod) for path, data in named if path])
        return [file for group in files for file in group]
    return None


def _render_projection(
    source: Projection, mode: int, pod: Pod, sources: ProjectionSources
) -> list[VolumeFile]:
    if source.config_map is not None:
        of = source.config_map
        data = _config_map_data(of.name, sources.references, optional=of.optional)
        return _files_from_items(data, of.items, mode, _NO_CONFIG_KEY, optional=of.optional)
    if source.secret is not None:
        secret = source.secret
        data = _secret_data(secret.name, sources.references, optional=secret.optional)
        return _files_from_items(data, secret.items, mode, _NO_SECRET_KEY, optional=secret.optional)
    if source.downward_api is not None:
        return _downward_api_files(source.downward_api, mode, pod, sources)
    if source.service_account_token is not None:
        token = source.service_account_token
        if token not in sources.tokens:
            return []  # a later refresh adds the token: see `pod/host_resources.py`
        return [_credential_file(token.path, sources.tokens[token].encode(), mode, pod)]
    return []


def _certificate_files(
    source: Projection, content: CertificateKeyPair | bytes
) -> list[tuple[str, bytes]]:
    if isinstance(content, bytes):
        return [(source.cluster_trust_bundle.path, content)] if source.cluster_trust_bundle else []
    wanted = source.pod_certificate or CertificateProjection()
    return [
        (wanted.credential_bundle_path, content.key + content.chain),
        (wanted.key_path, content.key),
        (wanted.certificate_chain_path, content.chain),
    ]


def _credential_file(path: str, data: bytes, mode: int, pod: Pod) -> VolumeFile:
    """Return a token or key file, with mode 0600 if the pod has one `runAsUser` or `fsGroup`."""
    owner = _common_run_as_user(pod)
    if owner is not None or pod.spec.security_context.fs_group is not None:
        mode = 0o600
    return VolumeFile(_validate_path(path), data, mode, owner)


def _common_run_as_user(pod: Pod) -> int | None:
    """Return the `runAsUser` that all containers share, if there is one."""
    spec = pod.spec
    containers = (*spec.init_containers, *spec.containers, *spec.ephemeral_containers)
    own = (c.security_context.run_as_user for c in containers)
    users = {spec.security_context.run_as_user if user is None else user for user in own}
    return users.pop() if len(users) == 1 else None


def _config_map_data(
    name: str, references: ReferencedObjects, *, optional: bool
) -> dict[str, bytes]:
    found = references.config_maps.get(name)
    if found is None:
        if optional:
            return {}
        raise MountError(f'configmap "{name}" not found')
    return {
        **{key: text.encode() for key, text in found.data.items()},
        **{key: base64.b64decode(text) for key, text in found.binary_data.items()},
    }


def _secret_data(name: str, references: ReferencedObjects, *, optional: bool) -> dict[str, bytes]:
    found = references.secrets.get(name)
    if found is None:
        if optional:
            return {}
        raise MountError(f'secret "{name}" not found')
    return {key: base64.b64decode(text) for key, text in found.data.items()}


def _files_from_items(
    data: Mapping[str, bytes], items: Iterable[KeyToPath], mode: int, no_key: str, *, optional: bool
) -> list[VolumeFile]:
    chosen = list(items)
    if not chosen:
        return [VolumeFile(_validate_path(key), value, mode) for key, value in sorted(data.items())]
    files = []
    for item in chosen:
        if item.key in data:
            own = mode if item.mode is None else item.mode
            files.append(VolumeFile(_validate_path(item.path), data[item.key], own))
        elif not optional:
            raise MountError(f"{no_key}: {item.key}")
    return files


def _downward_api_files(
    of: DownwardSource, mode: int, pod: Pod, sources: ProjectionSources
) -> list[VolumeFile]:
    files = []
    for item in of.items:
        text = ""
        if item.field_ref is not None:
            text = field_value(pod, item.field_ref.field_path, sources.node, sources.pod_ips)
        elif item.resource_field_ref is not None:
            ref = item.resource_field_ref
            container = pod.container(ref.container_name)
            if container is None:
                raise MountError(f"container {ref.container_name} not found")
            text = resource_value(container, ref.resource, str(ref.divisor), sources.node, pod)
        own = mode if item.mode is None else item.mode
        files.append(VolumeFile(_validate_path(item.path), text.encode(), own))
    return files


def _validate_path(path: str) -> str:
    parts = PurePosixPath(path).parts
    if not parts or path.startswith("/") or ".." in parts or parts[0].startswith(".."):
        raise MountError(f"invalid path: {path}")
    return "/".join(parts)
