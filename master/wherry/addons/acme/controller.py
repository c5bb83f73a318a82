"""The ACME control loop: each pass checks all certificates and starts the orders that are due.

An order takes minutes, so it runs as a task beside the passes. The ManagedCertificates, which
record the orders, are read from the API server and not from a cache: a stale one would cause a
duplicate order.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from importlib.resources import files
from random import Random
from typing import Any, Final

import msgspec

from wherry.addons.acme import issuer, lego
from wherry.addons.acme.decide import (
    ISSUER_NAME,
    SERVER,
    Decision,
    Order,
    Secret,
    World,
    begun,
    decide,
    next_order_s,
)
from wherry.addons.acme.wishes import Ingress, claims, wishes
from wherry.api import Json, kinds
from wherry.api.clock import Clock
from wherry.api.conditions import transition_time
from wherry.api.errors import (
    AlreadyExistsError,
    NotFoundError,
    StatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.gateway import GATEWAY, HTTP_ROUTE, Gateway, HttpRoute, Object
from wherry.api.kinds import SECRET, Kind
from wherry.api.objects import Meta, Service, View
from wherry.api.objects.acme import (
    CHALLENGES,
    CHALLENGES_KEY,
    CLUSTER_ISSUER,
    MANAGED_CERTIFICATE,
    CertificateStatus,
)
from wherry.api.products import CERT_MANAGER
from wherry.api.yaml_text import decode
from wherry.client.api import Api
from wherry.client.events import EventRecorder
from wherry.client.informer import Informer
from wherry.control.framework import Emit
from wherry.pki.certificates import create_key

log = logging.getLogger(__name__)
NAME: Final = "wherry-acme"
_SYSTEM: Final = "kube-system"
_TLS: Final = "kubernetes.io/tls"
_MAX_ORDERS: Final = 3
_PAUSE_S: Final = 0.5
_PERIOD_S: Final = 30.0
_WARN_AGAIN_S: Final = 1800.0
_SAVE_ATTEMPTS: Final = 60


class _Deployment(Meta, frozen=True, kw_only=True):
    is_cert_manager: bool = False


def _deployment(raw: bytes) -> _Deployment:
    runs = CERT_MANAGER.runs_in(msgspec.json.decode(raw)["spec"]["template"])
    return _Deployment(metadata=msgspec.json.decode(raw, type=Meta).metadata, is_cert_manager=runs)


class Controller:
    """Orders and renews the TLS certificates that Ingresses and Gateways ask for.

    The first order for a host waits `settle_s` seconds, so that every node's HAProxy has received
    the host's HTTP-01 challenge rule.
    """

    def __init__(self, api: Api, clock: Clock, rng: Random, *, settle_s: float = 10.0) -> None:
        self._api, self._clock, self._settle_s = api, clock, settle_s
        self._events = EventRecorder(api, clock, NAME, rng=rng)
        self._tasks = asyncio.TaskGroup()
        self._changed = asyncio.Event()
        self._running: set[str] = set()
        self._answered_since: dict[tuple[str, str], float] = {}
        self._warned_at: dict[tuple[str, str], float] = {}
        self._defined = False
        self._informers: list[Informer[Any]] = []

        def watch(kind: Kind, view: type[View], **options: Any) -> Informer[Any]:
            made: Informer[Any] = Informer(api, kind, view, rng=rng, **options)
            made.add_listener(lambda *_: self._changed.set())
            self._informers.append(made)
            return made

        self._ingresses = watch(kinds.INGRESS, Ingress)
        self._gateways = watch(GATEWAY, Gateway)
        self._routes = watch(HTTP_ROUTE, HttpRoute)
        self._issuers = watch(CLUSTER_ISSUER, issuer.ClusterIssuer)
        self._certificates = watch(SECRET, Secret, fields=f"type={_TLS}")
        self._credentials = watch(SECRET, Secret, namespace=issuer.NAMESPACE)
        self._deployments = watch(kinds.DEPLOYMENT, _Deployment, decode=_deployment)
        self._entrance = watch(
            kinds.SERVICE, Service, namespace=_SYSTEM, fields="metadata.name=wherry-ingress"
        )
        self._challenges = watch(
            SECRET, Secret, namespace=_SYSTEM, fields=f"metadata.name={CHALLENGES}"
        )
        watch(MANAGED_CERTIFICATE, Meta)

    async def run(self) -> None:
        """Run the informers and the certificate control loop until cancelled."""
        async with self._tasks:
            self._tasks.create_task(self._events.run())
            for informer in self._informers:
                self._tasks.create_task(informer.run())
            while True:
                self._changed.clear()
                soon = True
                with _logged("certificates are not looked after"):
                    soon = await self._pass()
                await asyncio.sleep(_PAUSE_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(1.0 if soon else _PERIOD_S):
                        await self._changed.wait()

    async def _pass(self) -> bool:
        """Reconcile all certificates; return True if another pass is due within a second."""
        if not await self._is_synced():
            return True
        running, now_s = frozenset(self._running), self._clock.now()
        listed = (await self._api.list(MANAGED_CERTIFICATE)).items
        records = {
            it.metadata.key: it for it in (msgspec.json.decode(raw, type=Object) for raw in listed)
        }
        old = {key: msgspec.convert(it.status, CertificateStatus) for key, it in records.items()}
        stand_back = self._stands_back()
        ingresses, gateways = self._ingresses.values(), self._gateways.values()
        wanted, warnings = ({}, []) if stand_back else wishes(ingresses, gateways)
        world = World(
            now_s=now_s,
            issuers={} if stand_back else await self._read_issuers(),
            secrets=dict(self._certificates.items),
            served=claims(ingresses, gateways, self._routes.values()),
            entrance=any(each.status.load_balancer.ingress for each in self._entrance.values()),
            running=running,
        )
        self._warn(warnings)
        decisions = {
            key: decide(key, wish, old.get(key, CertificateStatus()), world)
            for key, wish in wanted.items()
        }
        await self._answer_challenges(decisions, running)
        for key, decision in decisions.items():
            with _logged(key):
                await self._write_status(key, records.get(key), decision.status)
                if decision.order and decision.due and self._may_start(decision.order):
                    await self._start(key, decision.order, old.get(key, CertificateStatus()))
        for key in records.keys() - wanted.keys():
            meta = records[key].metadata
            # The back-off outlives an Ingress that is deleted and created again.
            if stand_back or now_s >= next_order_s(old[key].last_order):
                await self._api.delete(MANAGED_CERTIFICATE, meta.name, meta.namespace, uid=meta.uid)
            else:
                unused = {"conditions": None, "notAfter": None, "renewalTime": None}
                await self._write_status(key, records[key], unused)
        return any(each.due for each in decisions.values())

    def _stands_back(self) -> bool:
        return any(each.is_cert_manager for each in self._deployments.values())

    async def _is_synced(self) -> bool:
        """Tell whether all informers have synced, ignoring kinds that the cluster lacks.

        Gateway API may be missing. The ClusterIssuer CRD is installed here if needed.
        """
        await self._deployments.synced.wait()
        if self._stands_back():
            self._defined = False  # its removal may take the definition along
        elif not self._defined:
            await self._define()
            self._defined = True
        for informer in self._informers:
            if not informer.synced.is_set():
                with suppress(NotFoundError):
                    await self._api.list(informer.kind, limit=1)
                    return False
        return self._issuers.synced.is_set()

    async def _define(self) -> None:
        """Install the ClusterIssuer CRD, unless cert-manager's own is installed.

        It is not among the add-on's manifests, because those would overwrite cert-manager's.
        """
        document, _ = decode((files(__package__) / "definition.yaml").read_bytes())
        kind, name = kinds.CUSTOM_RESOURCE_DEFINITION, document["metadata"]["name"]
        with suppress(NotFoundError):
            actual = msgspec.json.decode(await self._api.get(kind, name))
            if "Wherry" not in str(actual["spec"]["versions"]):
                return  # cert-manager's own
        await self._api.apply(kind, name, msgspec.json.encode(document), manager=NAME)

    async def _read_issuers(self) -> dict[str, issuer.Issuer | str]:
        """Parse all ClusterIssuers, and write each one's Ready condition.

        The result maps each name to the parsed issuer, or to a text that says why it cannot be
        used.
        """
        secrets = {each.metadata.name: each.data for each in self._credentials.values()}
        found: dict[str, issuer.Issuer | str] = {}
        for each in self._issuers.values():
            name = each.metadata.name
            try:
                found[name] = lego.missing() or await self._read_issuer(each, secrets)
            except (ValueError, StatusError) as error:
                found[name] = str(error)
            with _logged(f"ClusterIssuer {name}"):
                await self._report(each, found[name])
        return found

    async def _read_issuer(
        self, given: issuer.ClusterIssuer, secrets: issuer.Secrets
    ) -> issuer.Issuer:
        try:
            return issuer.parse(given, secrets)
        except issuer.NoAccountKeyError as error:
            name, key = error.args
        with suppress(AlreadyExistsError):
            body = _body(SECRET, name, {}, data={key: create_key()})
            await self._api.create(SECRET, body, issuer.NAMESPACE)
        stored = msgspec.json.decode(
            await self._api.get(SECRET, name, issuer.NAMESPACE), type=Secret
        )
        return issuer.parse(given, {**secrets, name: stored.data})

    async def _report(self, given: issuer.ClusterIssuer, parsed: issuer.Issuer | str) -> None:
        old = next(iter(given.status.get("conditions") or ()), None)
        ready = not isinstance(parsed, str)
        condition = {
            "type": "Ready",
            "status": str(ready),
            "reason": "Configured" if ready else "NotUsable",
            "message": "the server is first asked with an order" if ready else parsed,
            "observedGeneration": given.metadata.generation,
            "lastTransitionTime": transition_time(old, str(ready), self._clock.now()),
        }
        if condition != old:
            body = msgspec.json.encode({"status": {"conditions": [condition]}})
            await self._api.patch(CLUSTER_ISSUER, given.metadata.name, body, subresource="status")

    def _warn(self, warnings: list[Emit]) -> None:
        now_s = self._clock.now()
        self._warned_at = {k: at for k, at in self._warned_at.items() if now_s - at < _WARN_AGAIN_S}
        for each in warnings:
            if (key := (each.ref.get("uid", ""), each.message)) not in self._warned_at:
                self._warned_at[key] = now_s
                self._events.event(each.ref, each.type, each.reason, each.message)

    async def _answer_challenges(
        self, decisions: Mapping[str, Decision], running: frozenset[str]
    ) -> None:
        """Write the Secret from which the ingress answers ACME HTTP-01 challenges.

        It lists the ACME account's thumbprint for each host. If certificates share a host, a
        running or due order wins.
        """
        ranked = sorted(decisions, key=lambda key: (key in running, decisions[key].due, key))
        accounts = {
            host: order.issuer.account.thumbprint
            for key in ranked
            if (order := decisions[key].order) and not order.solver.provider
            for host in order.wish.hosts
        }
        text = "".join(f"{host} {account}\n" for host, account in sorted(accounts.items())).encode()
        actual = self._challenges.get(f"{_SYSTEM}/{CHALLENGES}") or Secret()
        if actual.data.get(CHALLENGES_KEY, b"") != text:
            body = _body(SECRET, CHALLENGES, await self._owned(), data={CHALLENGES_KEY: text})
            await self._api.apply(SECRET, CHALLENGES, body, _SYSTEM, manager=NAME)
        since, now_s = self._answered_since, self._clock.monotonic()
        self._answered_since = {each: since.get(each, now_s) for each in accounts.items()}

    async def _owned(self) -> Json:
        """Return metadata with an ownerReference to the add-on's ClusterRole `wherry:acme`.

        The garbage collector then deletes the object when the add-on is removed.
        """
        kind = kinds.CLUSTER_ROLE
        role = msgspec.json.decode(await self._api.get(kind, "wherry:acme"), type=Meta).metadata
        owner = {"apiVersion": kind.api_version, "kind": kind.kind, "name": role.name}
        return {"ownerReferences": [owner | {"uid": role.uid}]}

    async def _write_status(self, key: str, record: Object | None, status: Json) -> None:
        if record is None:
            namespace, name = key.split("/")
            body = _body(MANAGED_CERTIFICATE, name, await self._owned())
            await self._api.create(MANAGED_CERTIFICATE, body, namespace)
        if record is None or any(
            record.status.get(field) != value for field, value in status.items()
        ):
            await self._patch(key, status)

    async def _patch(self, key: str, status: Json) -> None:
        namespace, name = key.split("/")
        body = msgspec.json.encode({"status": status})
        await self._api.patch(MANAGED_CERTIFICATE, name, body, namespace, subresource="status")

    def _may_start(self, order: Order) -> bool:
        now_s, account = self._clock.monotonic(), order.issuer.account.thumbprint
        since = [self._answered_since.get((host, account)) for host in order.wish.hosts]
        settled = all(each is not None and now_s - each >= self._settle_s for each in since)
        return len(self._running) < _MAX_ORDERS and (settled or bool(order.solver.provider))

    async def _start(self, key: str, order: Order, old: CertificateStatus) -> None:
        await self._patch(key, {"lastOrder": begun(old.last_order, order, self._clock.now())})
        self._running.add(key)
        self._tasks.create_task(self._order(key, order))

    async def _order(self, key: str, order: Order) -> None:
        namespace, name = key.split("/")
        log.info("%s: ordering a certificate for %s", key, ", ".join(order.wish.hosts))
        try:
            with suppress(NotFoundError):
                found = await self._api.get(SECRET, name, namespace)
                if msgspec.json.decode(found, type=Secret).type != _TLS:
                    raise lego.OrderError(f"Secret {name} is not of type {_TLS}; name another")
            await self._save(namespace, name, order, await lego.obtain(order))
            outcome: Json = {"lastOrder": {"error": ""}, "issuedFor": order.wish.hosts}
            log.info("%s: issued", key)
        except WherryError as error:
            outcome = {"lastOrder": {"error": str(error)}}
            log.warning("%s: %s", key, error)
        with _logged(key):
            await self._patch(key, outcome)
        self._running.remove(key)
        self._changed.set()

    async def _save(self, namespace: str, name: str, order: Order, data: dict[str, bytes]) -> None:
        """Write an issued certificate to its TLS Secret, retrying for about two minutes.

        Losing it would need a new order, which counts against the authority's rate limits.
        """
        notes = {
            ISSUER_NAME: order.wish.issuer,
            "cert-manager.io/issuer-kind": CLUSTER_ISSUER.kind,
            "cert-manager.io/issuer-group": CLUSTER_ISSUER.group,
            SERVER: order.issuer.acme.server,
        }
        body = _body(SECRET, name, {"annotations": notes}, type=_TLS, data=data)
        for left in reversed(range(_SAVE_ATTEMPTS)):
            try:
                await self._api.apply(SECRET, name, body, namespace, manager=NAME)
            except (UnavailableError, StatusError) as error:
                if not left or (isinstance(error, StatusError) and error.code < 429):
                    raise
                await asyncio.sleep(2)
            else:
                return


def _body(kind: Kind, name: str, metadata: Json, **fields: Any) -> bytes:
    head = {"apiVersion": kind.api_version, "kind": kind.kind}
    return msgspec.json.encode(head | {"metadata": {"name": name, **metadata}, **fields})


@contextmanager
def _logged(what: str) -> Iterator[None]:
    """Log and suppress a `WherryError` in the block, with `what` as the log line's subject.

    One refused write then does not stop the others; the next pass repeats it.
    """
    try:
        yield
    except WherryError as error:
        log.warning("%s: %s", what, error)
