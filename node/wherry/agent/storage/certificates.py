"""Certificates and trust bundles for the projections `podCertificate` and `clusterTrustBundle`.

A task for each `podCertificate` makes a key, creates a PodCertificateRequest, and waits for the
signer. It does so again at `beginRefreshAt`, and when a ClusterTrustBundle of the signer changes:
the signer has a new root then.

Keys exist only in the agent's memory and in the pod's tmpfs. A restarted agent asks for new
certificates, and the volumes keep their files until it has them. Nothing is watched before the
node's first pod with such a projection.
"""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, TypeVar

import orjson

from wherry.agent.plugins.interface import PodPlugin
from wherry.agent.runtime.config import PodRef
from wherry.agent.spec.views import Pod
from wherry.agent.spec.volume_views import BundleProjection, CertificateProjection, Volume
from wherry.agent.storage.projection import CertificateKeyPair, MountError
from wherry.api.clock import Clock
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.kinds import (
    CLUSTER_TRUST_BUNDLE,
    NODE,
    POD,
    POD_CERTIFICATE_REQUEST,
    SERVICE_ACCOUNT,
    Kind,
)
from wherry.api.objects import Decoder, Meta
from wherry.api.objects.certificate import CertificateRequest, CertificateStatus, TrustBundle
from wherry.api.times import parse_time
from wherry.client.api import Api
from wherry.client.backoff import Backoff
from wherry.client.events import EventRecorder
from wherry.client.informer import Informer
from wherry.control.framework import reference

FIRST_ANSWER_S: Final = 3.0
"""How long a new pod waits for signer and bundles before it reports FailedMount."""
ANSWER_S: Final = 600.0
"""A request that has no answer after this time is made anew."""
LOOK_S: Final = 60.0
"""How often renewal times are checked, because timers do not notice a suspended machine or a
clock that was set."""
_BLOCK: Final = re.compile(r"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")
T = TypeVar("T", TrustBundle, CertificateRequest)


class CertificatePendingError(MountError):
    """A pod certificate or the ClusterTrustBundles are not available yet.

    A volume that already has files keeps them.
    """


@dataclass(slots=True)
class _CertificateState:
    pod: Pod
    wanted: CertificateProjection
    task: "asyncio.Task[None] | None" = None
    credential: CertificateKeyPair | None = None
    problem: str = ""
    issued: asyncio.Event = field(default_factory=asyncio.Event)
    news: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when a request of the pod or a bundle has changed."""


class PodCertificates(PodPlugin):
    """Provides the `podCertificate` and `clusterTrustBundle` projections of a node's pods.

    `changed` is called with the uid of a pod whose volume files need an update.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        clock: Clock,
        rng: Random,
        events: EventRecorder,
        changed: Callable[[str], None],
    ) -> None:
        self._api = api
        self._node = node
        self._clock = clock
        self._rng = rng
        self._events = events
        self._changed = changed
        self._tasks = asyncio.TaskGroup()
        self._bundles = Informer(api, CLUSTER_TRUST_BUNDLE, TrustBundle, rng=rng)
        self._bundles.add_listener(self._bundle_changed)
        self._requests = Informer(
            api,
            POD_CERTIFICATE_REQUEST,
            CertificateRequest,
            fields=f"spec.nodeName={node}",
            rng=rng,
        )
        self._requests.add_listener(self._request_changed)
        self._watched: set[Kind] = set()
        self._slots: dict[str, dict[tuple[str, int], _CertificateState]] = {}
        """The pods' certificates by pod uid, and then by volume and index of the source."""

    async def run(self) -> None:
        """Run the watches and the certificate renewal tasks, until cancelled."""
        async with self._tasks:
            await asyncio.Future()

    async def projection_contents(
        self, pod: Pod, volume: Volume
    ) -> dict[int, CertificateKeyPair | bytes]:
        """Return the credentials and bundles of a volume, by the index of their source.

        Raises:
            CertificatePendingError: a certificate is not issued yet, or the bundles are not listed
                yet.
            MountError: a bundle that is not optional does not exist.
        """
        sources = dict(enumerate(volume.projected.sources if volume.projected else ()))
        bundles = {i: s.cluster_trust_bundle for i, s in sources.items() if s.cluster_trust_bundle}
        wanted = {i: s.pod_certificate for i, s in sources.items() if s.pod_certificate}
        if not bundles and not wanted:
            return {}
        if pod.is_static:
            raise MountError("a static pod gets no clusterTrustBundle and no podCertificate")
        self._ensure_informer(self._bundles)
        first = pod.metadata.uid not in self._slots
        self._slots.setdefault(pod.metadata.uid, {})
        slots = {
            i: self._ensure_certificate_state(pod, (volume.name, i), each)
            for i, each in wanted.items()
        }
        if first:
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_ANSWER_S):
                    for event in (self._bundles.synced, *(s.issued for s in slots.values())):
                        await event.wait()
        if not self._bundles.synced.is_set():
            raise CertificatePendingError("no API server has listed the ClusterTrustBundles yet")
        found: dict[int, CertificateKeyPair | bytes] = {
            i: self._trust_anchors(b) for i, b in bundles.items()
        }
        for index, slot in slots.items():
            if slot.credential is None:
                why = slot.problem or f'the signer "{slot.wanted.signer_name}" has not answered'
                raise CertificatePendingError(f"credential bundle is not issued yet: {why}")
            found[index] = slot.credential
        return found

    async def release(self, pod: PodRef) -> None:
        """Stop renewing the certificates of an ended pod, and drop its private keys."""
        for slot in self._slots.pop(pod.uid, {}).values():
            if slot.task is not None:
                slot.task.cancel()

    def _ensure_informer(self, informer: Informer[T]) -> None:
        if informer.kind not in self._watched:
            self._watched.add(informer.kind)
            self._tasks.create_task(informer.run())

    def _ensure_certificate_state(
        self, pod: Pod, key: tuple[str, int], wanted: CertificateProjection
    ) -> _CertificateState:
        slots = self._slots[pod.metadata.uid]
        if key not in slots:
            self._ensure_informer(self._requests)
            slot = slots[key] = _CertificateState(pod, wanted)
            slot.task = self._tasks.create_task(self._keep_renewed(slot))
        return slots[key]

    def _bundle_changed(self, _old: TrustBundle | None, _new: TrustBundle | None) -> None:
        for uid, slots in self._slots.items():
            self._changed(uid)
            for slot in slots.values():
                slot.news.set()

    def _request_changed(
        self, _old: CertificateRequest | None, new: CertificateRequest | None
    ) -> None:
        for slot in self._slots.get(new.spec.pod_uid, {}).values() if new else ():
            slot.news.set()

    def _trust_anchors(self, wanted: BundleProjection) -> bytes:
        """Return the certificates of the selected bundles, sorted, each once."""
        if wanted.name:
            chosen = [each for each in self._bundles.values() if each.metadata.name == wanted.name]
            missing = f'clustertrustbundle "{wanted.name}" not found'
        else:
            selector = wanted.label_selector.compiled() if wanted.label_selector else None
            chosen = [
                each
                for each in self._bundles_of_signer(wanted.signer_name)
                if selector is not None and selector.matches(each.metadata.labels)
            ]
            missing = (
                f'combination of signerName "{wanted.signer_name}" and labelSelector '
                "matched zero ClusterTrustBundles"
            )
        if not chosen and not wanted.optional:
            raise MountError(missing)
        return b"".join(sorted({b for each in chosen for b in _pem_blocks(each.spec.trust_bundle)}))

    def _bundles_of_signer(self, signer: str) -> list[TrustBundle]:
        return [each for each in self._bundles.values() if each.spec.signer_name == signer]

    def _signer_roots(self, slot: _CertificateState) -> set[str]:
        return {each.spec.trust_bundle for each in self._bundles_of_signer(slot.wanted.signer_name)}

    async def _keep_renewed(self, slot: _CertificateState) -> None:
        """Obtain a pod's certificate, and renew it until cancelled."""
        await self._bundles.synced.wait()
        backoff = Backoff(self._rng, first_s=1.0, most_s=60.0)
        while True:
            roots = self._signer_roots(slot)
            try:
                key, status = await self._obtain_certificate(slot)
            except (StatusError, UnavailableError, MountError) as error:
                slot.problem = str(error)
                if not isinstance(error, UnavailableError):
                    ref = reference(POD, slot.pod.metadata)
                    self._events.event(ref, "Warning", "CertificateNotIssued", slot.problem)
                refused = isinstance(error, MountError)
                await asyncio.sleep(LOOK_S if refused else backoff.next_s())
                continue
            backoff.reset()
            slot.credential = CertificateKeyPair(
                key, b"".join(_pem_blocks(status.certificate_chain))
            )
            slot.issued.set()
            self._changed(slot.pod.metadata.uid)
            await self._wait_until_refresh(slot, status, roots)

    async def _wait_until_refresh(
        self, slot: _CertificateState, status: CertificateStatus, roots: set[str]
    ) -> None:
        """Wait until `beginRefreshAt`, or until the signer's trust bundles differ from `roots`.

        The monotonic clock is checked too, so that renewal works on a node whose date is behind.
        """
        due_at = parse_time(status.begin_refresh_at)
        began = self._clock.monotonic()
        young_s = due_at - parse_time(status.not_before)
        while self._signer_roots(slot) == roots:
            slot.news.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await slot.news.wait()
            age_s = self._clock.monotonic() - began
            if age_s >= young_s or (age_s >= LOOK_S and self._clock.now() >= due_at):
                return

    async def _obtain_certificate(self, slot: _CertificateState) -> tuple[bytes, CertificateStatus]:
        """Generate a key, submit a PodCertificateRequest, and return the key and issued status.

        Raises:
            MountError: the signer has refused, or has not answered.
        """
        from wherry.pki.pod_certificate_request import create_request  # cryptography takes 12 MB

        signer = slot.wanted.signer_name
        namespace = slot.pod.metadata.namespace
        body = await self._build_certificate_request(slot.pod, slot.wanted)
        try:
            key, stub = await asyncio.to_thread(create_request, slot.wanted.key_type)
        except ValueError as error:  # earlier releases did not validate the projection
            raise MountError(str(error)) from error
        body["spec"]["stubPKCS10Request"] = stub
        raw = await self._api.create(POD_CERTIFICATE_REQUEST, orjson.dumps(body), namespace)
        made = Decoder(Meta)(raw).metadata
        try:
            async with asyncio.timeout(ANSWER_S):
                while not ((seen := self._requests.get(made.key)) and seen.status.conditions):
                    slot.news.clear()
                    await slot.news.wait()
        except TimeoutError:
            raise MountError(f'the signer "{signer}" has not answered') from None
        answer = seen.status.conditions[0]
        if answer.type != "Issued":
            said = f"{answer.type} ({answer.reason}): {answer.message}"
            raise MountError(f'the signer "{signer}" answered {said}')
        return key, seen.status

    async def _build_certificate_request(
        self, pod: Pod, wanted: CertificateProjection
    ) -> dict[str, Any]:
        meta = pod.metadata
        name = pod.spec.service_account_name or "default"
        account = Decoder(Meta)(await self._api.get(SERVICE_ACCOUNT, name, meta.namespace))
        node = Decoder(Meta)(await self._api.get(NODE, self._node))
        owner = {"apiVersion": "v1", "kind": "Pod", "name": meta.name, "uid": meta.uid}
        return {
            "metadata": {"generateName": "req-", "ownerReferences": [owner]},
            "spec": {
                "signerName": wanted.signer_name,
                "podName": meta.name,
                "podUID": meta.uid,
                "serviceAccountName": name,
                "serviceAccountUID": account.metadata.uid,
                "nodeName": self._node,
                "nodeUID": node.metadata.uid,
                "maxExpirationSeconds": wanted.max_expiration_seconds,
                "unverifiedUserAnnotations": wanted.user_annotations,
            },
        }


def _pem_blocks(text: str) -> list[bytes]:
    """Return each certificate of a PEM text as a normalized block, dropping other text."""
    bodies = ("".join(body.split()) for body in _BLOCK.findall(text))
    lines = ("".join(f"{b[at : at + 64]}\n" for at in range(0, len(b), 64)) for b in bodies)
    return [f"-----BEGIN CERTIFICATE-----\n{b}-----END CERTIFICATE-----\n".encode() for b in lines]
