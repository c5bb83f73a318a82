"""Applies the rules of hollow nodes when a pod starts.

A container gets its settings as its environment, where the hollow runtime reads them. References
are checked by the code of real nodes, so reasons, messages and events are the same.
"""

import base64
import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec
import orjson
from msgspec.structs import replace

from wherry.agent.pod.configmap_secret_cache import ReferenceCache
from wherry.agent.pod.host_resources import ContainerInputs, HollowPodHost
from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.hollow.rules import (
    CreatedObject,
    HollowRule,
    checks_references,
    container_settings,
    objects_to_create,
    simulated_logs,
)
from wherry.agent.runtime.hollow.simulated_exit import exits_with_error
from wherry.agent.runtime.interface import ContainerRecord
from wherry.agent.spec.environment import (
    ContainerConfigError,
    NodeFacts,
    ReferencedObjects,
    environment,
)
from wherry.agent.spec.views import Container, Pod
from wherry.agent.storage.lost_volumes import LostVolumeGuard
from wherry.agent.storage.projection import (
    MountError,
    ProjectionSources,
    check_size,
    render_volume,
    wanted_objects,
)
from wherry.agent.storage.pvc_lookup import read_bound_volume
from wherry.api.errors import AlreadyExistsError, StatusError, WherryError
from wherry.api.kinds import CONFIG_MAP, SECRET
from wherry.api.objects.storage import PersistentVolume
from wherry.client.api import Api

_ACCOUNT: Final = "kube-api-access-"
_NODE: Final = NodeFacts("", "")
"""Empty facts about the node are enough here, because the check discards the files and variables
that it renders."""


class RuleBasedPodHost(HollowPodHost):
    """The `PodHost` that applies simulation rules to the pods of all hollow nodes of a process.

    `rules` returns the current rules. `guards` has the nodes whose local-path volumes have
    directories. Their pods make none, but wait for a lost one as on real nodes.
    """

    def __init__(
        self,
        api: Api,
        references: ReferenceCache,
        rules: Callable[[], Sequence[HollowRule]],
        guards: Mapping[str, LostVolumeGuard],
    ) -> None:
        self._guards = guards
        self._admitted: dict[str, LostVolumeGuard] = {}
        self._api = api
        self._references = references
        self._rules = rules
        self._referring: set[str] = set()
        self._logs: dict[str, dict[str, str | None]] = {}

    async def prepare(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        """Raise `MountError` if a volume's source is missing and a rule asks for that check."""
        await self._admit_claims(pod)
        if not checks_references(self._rules(), pod):
            return
        pod = _with_needed_references(pod)
        sources = ProjectionSources(await self._get_references(pod), _NODE, pod_ips)
        check_size(pod, sources)
        for volume in pod.spec.volumes:
            try:
                render_volume(volume, pod, sources)
            except (MountError, ContainerConfigError) as error:
                message = f'MountVolume.SetUp failed for volume "{volume.name}" : {error}'
                raise MountError(message) from error

    async def _admit_claims(self, pod: Pod) -> None:
        guard = self._guards.get(pod.spec.node_name)
        if guard is None or pod.metadata.uid in self._admitted:
            return
        for volume in pod.spec.volumes:
            if volume.claim_name(pod.metadata.name):
                try:
                    raw = await read_bound_volume(self._api, pod, volume)
                    bound = msgspec.json.decode(raw, type=PersistentVolume)
                    if guard.survey.directories.owns(bound):
                        await guard.check(bound)
                except (WherryError, OSError) as error:
                    message = f'MountVolume.SetUp failed for volume "{volume.name}" : {error}'
                    raise MountError(message) from error
        self._admitted[pod.metadata.uid] = guard

    async def prepare_container(
        self,
        pod: Pod,
        container: Container,
        attempt: int,  # noqa: ARG002 - of the protocol
        pod_ips: tuple[str, ...],
    ) -> ContainerInputs:
        """Return a hollow container's simulation settings as its environment.

        Where the rules ask for it, first check the references of `env`, and create ConfigMaps and
        Secrets.
        """
        rules = self._rules()
        if checks_references(rules, pod):
            references = await self._get_references(_with_needed_references(pod))
            # Env files are written by init containers, and hollow ones write nothing.
            env = [v for v in container.env if not (v.value_from and v.value_from.file_key_ref)]
            environment(pod, replace(container, env=env), references, _NODE, pod_ips)
        creations = objects_to_create(rules, pod, container)
        deciding = (container, *pod.spec.containers)
        if creations and not any(
            exits_with_error(container_settings(rules, pod, c)) for c in deciding
        ):
            for creation in creations:
                await self._create_simulated_object(
                    creation, creation.namespace or pod.metadata.namespace
                )
        logs = self._logs.setdefault(pod.metadata.uid, {})
        logs[container.name] = simulated_logs(rules, pod, container)
        return ContainerInputs(container_settings(rules, pod, container), ())

    def log_text(self, pod: PodRef, record: ContainerRecord) -> str:
        """Return the log that the rules set at the container's last start, or a default line."""
        text = self._logs.get(pod.uid, {}).get(record.name)
        return super().log_text(pod, record) if text is None else text

    async def _get_references(self, pod: Pod) -> ReferencedObjects:
        meta = pod.metadata
        wanted = wanted_objects(pod)
        if wanted.config_maps or wanted.secrets:
            self._referring.add(meta.uid)
        return await self._references.references(meta.uid, meta.namespace, wanted)

    async def _create_simulated_object(self, creation: CreatedObject, namespace: str) -> None:
        body: dict[str, Any] = {"metadata": {"name": creation.name}, "data": creation.data}
        if is_secret := creation.kind == "Secret":
            data = {k: base64.b64encode(v.encode()).decode() for k, v in creation.data.items()}
            body |= {"data": data, "type": creation.type or "Opaque"}
        try:
            with contextlib.suppress(AlreadyExistsError):
                kind = SECRET if is_secret else CONFIG_MAP
                await self._api.create(kind, orjson.dumps(body), namespace)
        except StatusError as error:
            what = f"{creation.kind} {namespace}/{creation.name}"
            raise ContainerConfigError(f"a hollow rule cannot create {what}: {error}") from error

    async def cleanup(self, ref: PodRef) -> None:
        """Stop watching the pod's ConfigMaps and Secrets."""
        self._logs.pop(ref.uid, None)
        if guard := self._admitted.pop(ref.uid, None):
            guard.survey.look_for_new()  # a test may have written in the pod's place
        if ref.uid in self._referring:  # a release looks at every object that is watched
            self._referring.remove(ref.uid)
            await self._references.release(ref.uid)


def _with_needed_references(pod: Pod) -> Pod:
    """Return `pod` without pull secrets and unused volumes, which cannot block its start.

    The ServiceAccount's volume is dropped too; its ConfigMap would cost a watch in every namespace.
    """
    spec = pod.spec
    volumes = [v for v in spec.used_volumes if not v.name.startswith(_ACCOUNT)]
    return replace(pod, spec=replace(spec, volumes=volumes, image_pull_secrets=[]))
