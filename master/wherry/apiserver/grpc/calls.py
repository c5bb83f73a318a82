"""Authenticates, filters, performs and counts each gRPC call."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, unquote, urlencode

import grpc.aio
from msgspec.structs import replace

from wherry.api.clock import Clock
from wherry.api.errors import InternalError, NotFoundError, StatusError, TimeoutStatusError
from wherry.apiserver.access.gate import Gate, bearer, selected
from wherry.apiserver.aggregation.adapters import ADAPTER, adapter_request
from wherry.apiserver.aggregation.aggregator import AGGREGATED, Aggregator
from wherry.apiserver.audit.event import Record
from wherry.apiserver.filters import Filters
from wherry.apiserver.grpc.message import check_asked, manager
from wherry.apiserver.metrics import NO_RESOURCE, Metrics, address_of
from wherry.apiserver.verbs import ApiRequest, Attributes, check_segment, check_served, not_allowed
from wherry.kinds.catalogue import Catalogue

log = logging.getLogger(__name__)

_LISTENER = "wherry.io/listener"
_BUG = "an internal error occurred; see the server's log"
_SELECTING = ("list", "watch", "deletecollection")
T = TypeVar("T")
Call = grpc.aio.ServicerContext[Any, Any]


class Caller(NamedTuple):
    """The credentials of a call: a certificate or a token, and the metadata."""

    certificate: bytes | None
    token: str
    metadata: Sequence[tuple[str, str]]
    peer: str
    """The client's address, such as `ipv4:10.0.0.1:40312`."""


def caller_of(call: Call) -> Caller:
    """Return a gRPC call's credentials: its bearer token, or else the client certificate.

    The token takes precedence because every connection has a certificate.
    """
    metadata = [(k, v) for k, v in call.invocation_metadata() or () if isinstance(v, str)]
    if token := bearer(dict(metadata).get("authorization", "")):
        return Caller(None, token, metadata, call.peer())
    properties = call.auth_context()
    own, others = (properties.get(name) or () for name in ("x509_pem_cert", "x509_pem_cert_chain"))
    return Caller(b"".join((*own, *others)), "", metadata, call.peer())


class Calls:
    """Authenticates, filters, performs and counts gRPC requests.

    Each write of a batch is a request of its own. With `usage`, metrics.k8s.io is served.
    """

    def __init__(
        self,
        gate: Gate,
        filters: Filters,
        catalogue: Catalogue,
        *,
        clock: Clock,
        metrics: Metrics,
        usage: bool,
        aggregator: Aggregator | None = None,
    ) -> None:
        self._gate = gate
        self._filters = filters
        self._catalogue = catalogue
        self._clock = clock
        self._metrics = metrics
        self._usage = usage
        self._aggregator = aggregator

    async def answer(
        self,
        caller: Caller,
        verb: str,
        message: Any,
        perform: Callable[[ApiRequest], Awaitable[T]],
    ) -> T:
        """Authenticate and authorize a gRPC request, then return the result of `perform`.

        Raises:
            StatusError: the request is refused or fails; a bug ends as InternalError.
        """
        began = self._clock.monotonic()
        request = self._parse(verb, message)
        record = Record(_unknown(verb, message) if request is None else _attributes(request))
        if self._filters.audited:
            _describe(record, caller)
            record.uri = _uri(record.asked, message)
            record.body = getattr(message, "patch" if verb == "patch" else "object", b"")
        seat = None
        try:
            user = await self._gate.authenticate(caller.certificate, caller.token)
            seat = await self._filters.enter(record, user, caller.metadata, request)
            if verb in _SELECTING:
                check_asked(message.labels, message.fields, getattr(message, "continue_token", ""))
                record.asked = selected(record.asked, message.fields)
            self._filters.authorize(record, record.asked)
            request = _checked(request, message)  # as over REST, 403 comes before 404 and 405
            if verb == "watch":
                record.code = 200
                self._filters.log(record, "ResponseStarted")
            request.field_manager = manager(user, message)
            reply = await perform(request)
        except StatusError as error:
            record.code, record.status = error.code, error.to_status()
            raise
        except asyncio.CancelledError:
            record.code = record.code or TimeoutStatusError.code
            raise
        except Exception as bug:
            record.code = 500
            log.exception("%s failed", verb)
            raise InternalError(_BUG) from bug
        else:
            record.code = 200
            if self._filters.audited:
                record.answer = getattr(reply, "object", b"")
            return reply
        finally:
            self._filters.leave(seat)
            self._filters.log(record, "ResponseComplete")
            # Labels are bounded, what clients send is not.
            unknown = request is None or request.resource.answered_by in (ADAPTER, AGGREGATED)
            address = NO_RESOURCE if unknown else address_of(record.asked)
            self._metrics.count("grpc", verb, address, record.code, self._clock.monotonic() - began)

    async def accept(self, caller: Caller, method: str) -> None:
        """Authenticate a Batch or WriteMany call before any of its writes is read.

        Raises:
            StatusError: the credentials name no user.
        """
        try:
            await self._gate.authenticate(caller.certificate, caller.token)
        except StatusError as error:
            path = f"/wherry.wire.v1.Cluster/{method}"
            asked = Attributes("post", path=path)
            record = Record(asked, uri=path, code=error.code, status=error.to_status())
            _describe(record, caller)
            self._filters.log(record, "ResponseComplete")
            raise

    def _parse(self, verb: str, message: Any) -> ApiRequest | None:
        """Build the `ApiRequest` for a gRPC message; None if its resource is not served."""
        asked = message.resource
        address = asked.group, asked.version, asked.plural
        resource = self._catalogue.at(*address) or self._catalogue.at(*address, by="reviews")
        if resource is None and self._usage:
            resource = self._catalogue.at(*address, by="metrics")
            metric = adapter_request(asked.group, asked.plural, message.namespace)
            if resource is None and verb == "list" and metric is not None:
                return metric
        if resource is None and self._aggregator is not None:
            resource = self._aggregator.resource(*address)
        subresource = getattr(message, "subresource", "")
        if resource is None or (subresource and resource.subresource(subresource) is None):
            return None
        namespace = message.namespace if resource.kind.namespaced else ""
        return ApiRequest(verb, resource, namespace, getattr(message, "name", ""), subresource)


def _checked(request: ApiRequest | None, message: Any) -> ApiRequest:
    """Return a gRPC request, or raise if REST would refuse it or could not express it."""
    if request is None:
        raise NotFoundError("the server could not find the requested resource")
    check_segment("Namespace", message.namespace)
    check_segment("Name", request.name)
    check_served(request)
    if request.verb in ("update", "patch") and not request.name:
        raise not_allowed()
    return request


def _attributes(request: ApiRequest) -> Attributes:
    """Return the authorization attributes of a gRPC request; those of a create have no name.

    Over REST a create goes to the collection. With the name, a rule with `resourceNames` could
    allow the create, and a RoleBinding could allow creating its own Namespace.
    """
    if request.verb == "create" and request.name and not request.subresource:
        return replace(request, name="").attributes
    return request.attributes


def _unknown(verb: str, message: Any) -> Attributes:
    asked = message.resource
    part = getattr(message, "subresource", "")
    name = getattr(message, "name", "") if part or verb != "create" else ""
    return Attributes(verb, asked.group, asked.version, asked.plural, part, message.namespace, name)


def _describe(record: Record, caller: Caller) -> None:
    """Add a gRPC call's audit ID, user agent and source IP to its audit record."""
    metadata = dict(caller.metadata)
    record.audit_id, record.user_agent = (
        metadata.get("audit-id", ""),
        metadata.get("user-agent", ""),
    )
    record.source_ips = [unquote(caller.peer).partition(":")[2].rpartition(":")[0].strip("[]")]
    record.annotations[_LISTENER] = "grpc"


def _uri(asked: Attributes, message: Any) -> str:
    """Return the REST URI that equals a gRPC request, so one audit log search finds both."""
    prefix = ("apis", asked.group) if asked.group else ("api",)
    within = ("namespaces", message.namespace) if message.namespace else ()
    parts = (*prefix, asked.version, *within, asked.resource, asked.name, asked.subresource)
    path = quote("/" + "/".join(filter(None, parts)), safe="/:")
    query = []
    if asked.verb in _SELECTING:
        query += [("labelSelector", message.labels), ("fieldSelector", message.fields)]
    if asked.verb == "watch":
        query.append(("watch", "true"))
    elif asked.verb not in ("get", "list") and message.options.dry_run:
        query.append(("dryRun", "All"))
    given = [pair for pair in query if pair[1]]
    return f"{path}?{urlencode(given)}" if given else path
