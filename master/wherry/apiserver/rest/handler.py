"""The REST listener's handler: authenticates, authorizes, performs and counts each request."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import orjson
from msgspec.structs import replace

from wherry.api.clock import Clock
from wherry.api.duration import parse_duration
from wherry.api.errors import (
    BadRequestError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    TimeoutStatusError,
    UnauthorizedError,
)
from wherry.apiserver.access.authentication.certified import Certified
from wherry.apiserver.access.gate import Gate, authorize, bearer, selected, websocket_bearer
from wherry.apiserver.access.reviews import Reviews
from wherry.apiserver.aggregation.aggregator import Aggregator
from wherry.apiserver.audit.event import Record
from wherry.apiserver.bodies.decode import decode_object
from wherry.apiserver.filters import Filters
from wherry.apiserver.metrics import Metrics, address_of
from wherry.apiserver.registry.managed import of_review
from wherry.apiserver.rest import protobuf
from wherry.apiserver.rest.accept import check_plain, negotiate, not_acceptable, only_protobuf
from wherry.apiserver.rest.audit import describe, log_reply
from wherry.apiserver.rest.documents import HEALTH, PUBLIC, Documents
from wherry.apiserver.rest.history import OwnRoutes, target_of, without_time
from wherry.apiserver.rest.info import PROXY, READS, STREAMS, Paths, request_info, request_of
from wherry.apiserver.rest.objects import Objects
from wherry.apiserver.rest.query import list_options, manager_of
from wherry.apiserver.rest.render import indented, is_for_people, warning_headers, with_newline
from wherry.apiserver.tunnel.agent import Dialer, TcpDialer
from wherry.apiserver.tunnel.proxy.handler import Proxies
from wherry.apiserver.tunnel.streams import PodStreams
from wherry.apiserver.tunnel.usage import NodeUsage
from wherry.apiserver.verbs import ANONYMOUS, ApiRequest, Attributes, User, Verbs, not_allowed
from wherry.http.connection import OUT_OF_TIME
from wherry.http.message import (
    NO_CACHE,
    TEXT,
    Query,
    Reply,
    Request,
    Response,
    Upgrade,
    status_response,
)
from wherry.kinds import metrics as metrics_kinds
from wherry.kinds.catalogue import GROUPS, Catalogue, normalize
from wherry.kinds.resource import Resource

log = logging.getLogger(__name__)

_METRICS = ("apis", metrics_kinds.GROUP, metrics_kinds.VERSION)
_APPLY = "apply-patch"
_CERTIFIED = "certified"
_NOTHING = Attributes("")


class RestHandler:
    """The HTTP handler of the REST API: authenticates, authorizes and dispatches each request."""

    def __init__(
        self,
        verbs: Verbs,
        gate: Gate,
        documents: Documents,
        *,
        dialer: Dialer,
        clock: Clock,
        metrics: Metrics,
        catalogue: Catalogue,
        watch_s: Callable[[], float | None] = lambda: None,
        direct: Dialer | None = None,
        rng: Random | None = None,
        filters: Filters | None = None,
        admit_connect: Callable[[ApiRequest, str], Awaitable[None]] | None = None,
        aggregator: Aggregator | None = None,
        own: OwnRoutes | None = None,
    ) -> None:
        """Put the parts of the REST API together.

        Args:
            verbs: The registry.
            gate: Authentication and authorization.
            documents: Discovery, OpenAPI, version and health.
            dialer: Connects to agents.
            clock: The time.
            metrics: Counters.
            catalogue: The kinds that are served.
            watch_s: Returns the timeout of a watch whose client names none.
            direct: Connects to proxy targets that are behind no agent; by default over TCP.
            rng: Chooses among endpoints of a proxied Service; without one, the first is asked.
            filters: With audit and flow control; by default without.
            admit_connect: Admission of exec, attach, port-forward and proxy.
            aggregator: Forwards requests for the APIs of APIServices.
            own: Answers `/history` and `/raft`; by default with 404.
        """
        self._gate = gate
        self._filters = filters or Filters(gate)
        self._admit_connect = admit_connect
        self._aggregator = aggregator
        self._own = own or OwnRoutes(gate, metrics)
        self._documents = documents
        self._objects = Objects(verbs, clock, metrics, watch_s)
        self._streams = PodStreams(verbs, dialer, metrics, gate)
        self._proxies = Proxies(verbs, dialer, direct or TcpDialer(), metrics, rng)
        self._reviews = Reviews(gate, clock)
        self._usage = NodeUsage(verbs, gate, dialer)
        self._clock = clock
        self._metrics = metrics
        self._catalogue = catalogue
        self._paths = Paths(catalogue)

    async def __call__(self, http: Request) -> Reply:
        """Answer and audit one HTTP request; an API error becomes a Status response."""
        record = Record(_NOTHING)
        if not self._filters.audited:
            return await self._answer(http, record)
        describe(record, http)
        reply = None
        try:
            reply = await self._answer(http, record)
        except (asyncio.CancelledError, TimeoutError):
            record.code = TimeoutStatusError.code
            raise
        finally:
            record.code = record.code or 500
            log_reply(self._filters, record, reply)
        return reply

    async def _answer(self, http: Request, record: Record) -> Reply:
        began = self._clock.monotonic()
        http.target = without_time(http.target)
        path, _, raw_query = http.target.partition("?")
        parts = self._paths.split(path)
        request = seat = None
        served = binary = False
        reply: Reply
        try:
            query = Query(raw_query)
            target = target_of(http.method, parts, query)
            request = self._parse(http, path, parts, query)
            asked = request.attributes if request else request_info(http.method, parts, query)
            record.asked = selected(asked, query.text("fieldSelector")) if raw_query else asked
            record.asked = target.asked if target else record.asked
            user = await self._user(http) or self._anonymous(parts, record.asked)
            seat = await self._filters.enter(record, user, http.header_lines, request)
            served = request is not None
            if not (http.method in READS and parts in PUBLIC) and not (target and target.open):
                self._filters.authorize(record, record.asked)
            if request is not None:
                if request.subresource in STREAMS:
                    # A WebSocket begins with GET, and a role that only reads must not run commands.
                    self._filters.authorize(record, replace(asked, verb="create"))
                binary = _is_binary(request, http)
                reply = await self._perform(request, http, query)
            elif target is not None:
                async with _allotted(query):
                    reply = await self._own.answer(parts, target, http, query, record.acts_as)
            elif self._paths.route(path, parts) is not None:
                raise not_allowed()
            else:
                async with _allotted(query):
                    reply = await self._other(parts, asked, http, query, record.acts_as)
        except StatusError as error:
            record.status = error.to_status()
            # A client that renewed its certificate shows it on a new connection only.
            outdated = isinstance(error, UnauthorizedError) and http.peer.certificate is not None
            reply = status_response(error, close=outdated)
        finally:
            self._filters.leave(seat)
        if binary:
            reply = await protobuf.converted(reply)
        if not isinstance(reply, Upgrade):
            warned = warning_headers(request.warnings) if request and request.warnings else ()
            reply.headers = [*reply.headers, *warned, *self._filters.classified(seat)]
        if path.startswith("/api") and record.asked.subresource != PROXY:
            people = is_for_people(raw_query, http.headers.get("user-agent", ""))
            reply = indented(reply) if people else with_newline(reply)
        record.code = 101 if isinstance(reply, Upgrade) else reply.status
        self._count(http, record, self._clock.monotonic() - began, served=served)
        return reply

    def _count(self, http: Request, record: Record, seconds: float, *, served: bool) -> None:
        """Count a request in the metrics; its resource is a label only if it is `served`."""
        asked = record.asked if served else _NOTHING
        verb = asked.verb if served else http.method.lower()
        if served and verb == "patch" and _APPLY in http.headers.get("content-type", ""):
            verb = "apply"
        self._metrics.count("rest", verb, address_of(asked), record.code, seconds)
        if log.isEnabledFor(logging.DEBUG):
            path = http.target.partition("?")[0]
            extra = {"user": record.acts_as.name, "seconds": seconds}
            log.debug("%s %s %d", http.method, path, record.code, extra=extra)

    async def _user(self, http: Request) -> User | None:
        """Authenticate a request and return its user; None if it has no credentials.

        A client certificate's user is cached on the connection while the certificate is valid.
        """
        peer = http.peer
        known: Certified | None = peer.cache.get(_CERTIFIED)
        if known is not None and (left_s := known.until_s - self._clock.now()) >= 0:
            self._metrics.certified(left_s)
            return known.user
        given = http.headers.get("authorization")
        token = bearer(given) if given else ""
        if http.upgrade and not token:
            token = websocket_bearer(http.headers.get("sec-websocket-protocol", ""))
        if not token and peer.certificate is None:
            return None
        user = await self._gate.authenticate(peer.certificate, token)
        if not token and peer.certificate is not None:
            peer.cache[_CERTIFIED] = self._gate.certified(peer.certificate)
        return user

    def _anonymous(self, parts: tuple[str, ...], asked: Attributes) -> User:
        """Return the anonymous user if the path is public or a role allows it; else raise 401."""
        if parts not in PUBLIC:
            try:
                authorize(self._gate, ANONYMOUS, asked)
            except ForbiddenError:
                raise UnauthorizedError("Unauthorized") from None
        return ANONYMOUS

    def _parse(
        self, http: Request, path: str, parts: tuple[str, ...], query: Query
    ) -> ApiRequest | None:
        """Return the `ApiRequest` for a path, or None if the resource or verb is not served.

        No error is raised here, because 404 and 405 must come after authorization.
        """
        try:
            route = self._paths.route(path, parts)
            return None if route is None else request_of(http.method, route, query)
        except StatusError:
            return None

    async def _perform(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        if request.resource.deprecated:
            request.advise(request.resource.deprecated)
        if request.subresource == PROXY or request.subresource in STREAMS:
            return await self._connect(request, http, query)
        if request.verb == "watch" or request.subresource == "log":
            return await self._stream(request, http, query)
        if not query.text("timeout"):
            return await self._objects.perform(request, http, query)
        async with _allotted(query):
            return await self._objects.perform(request, http, query)

    async def _connect(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        if self._admit_connect is not None:
            await self._admit_connect(request, http.target)
        if request.subresource == PROXY:
            return await self._proxies.connect(request, http)
        return await self._streams.connect(request, http, query)

    async def _stream(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        socket = None
        if http.upgrade and http.headers.get("upgrade", "").lower() == "websocket":
            from wherry.apiserver.rest.websocket import WebSocket  # rarely needed

            socket = WebSocket(http, watch=request.verb == "watch")
        if request.verb == "watch":
            reply = await self._objects.perform(request, http, query)
        else:
            reply = await self._streams.log(request, query)
        return reply if socket is None else socket.carry(reply)

    async def _other(
        self, parts: Sequence[str], asked: Attributes, http: Request, query: Query, user: User
    ) -> Reply:
        if self._aggregator and (forwarded := await self._aggregator.forward(parts, http, user)):
            return await self._proxies.reply(forwarded, _NOTHING, http)
        reads = http.method in READS
        if (row := self._review_row(parts)) is not None:
            return await self._review(row, asked.namespace, http, query, user)
        if tuple(parts[:3]) == _METRICS and len(parts) > 3:
            options = partial(list_options, query)
            body = await self._usage.answer(parts[3:], http.method, options, user)
            return Response(body=body, headers=[NO_CACHE])
        try:
            answer = await self._documents.answer(parts, http, query)
        except NotFoundError:
            if parts[0] == "api" or (parts[0] == "apis" and GROUPS.issuperset(parts[1:2])):
                raise
            return Response(404, b"404 page not found\n", TEXT, [NO_CACHE])
        if not reads and parts[0] not in HEALTH:
            raise not_allowed()
        return answer

    def _review_row(self, parts: Sequence[str]) -> Resource | None:
        """Return the review kind, such as TokenReview, at `/apis/G/V/[namespaces/NS/]PLURAL`."""
        namespaced = len(parts) == 6 and parts[3] == "namespaces"
        if parts[0] != "apis" or not (namespaced or len(parts) == 4):
            return None
        row = self._catalogue.at(parts[1], parts[2], parts[-1], by="reviews")
        return row if row is not None and row.kind.namespaced == namespaced else None

    async def _review(
        self, row: Resource, namespace: str, http: Request, query: Query, user: User
    ) -> Reply:
        if http.method != "POST":
            raise not_allowed()
        check_plain(http.headers.get("accept", ""), row.kind.qualified)
        content_type = http.headers.get("content-type", "")
        decoded, _ = decode_object(http.body, content_type, row.kind)
        obj, _ = normalize(row.kind, decoded, "Ignore")
        manager = query.text("fieldManager") or manager_of(http.headers.get("user-agent", ""))
        obj = of_review(row.kind, obj, manager, now=self._clock.now())
        answered = await self._reviews.answer(row.kind.kind, obj, user, namespace)
        reply = Response(201, orjson.dumps(answered), headers=[NO_CACHE])
        binary = only_protobuf(http.headers.get("accept", ""))
        return await protobuf.converted(reply) if binary else reply


def _is_binary(request: ApiRequest, http: Request) -> bool:
    """Tell whether the response must be protobuf, since the client accepts nothing else.

    Raises:
        NotAcceptableError: protobuf is required, but this response cannot be encoded in it.
    """
    accept = http.headers.get("accept", "")
    if not only_protobuf(accept) or request.subresource in (PROXY, "log", *STREAMS):
        return False
    if http.upgrade:  # a WebSocket carries lines of JSON
        raise not_acceptable()
    protobuf.check(request.resource.kind, negotiate(accept))
    return True


@asynccontextmanager
async def _allotted(query: Query) -> AsyncIterator[None]:
    """Limit the enclosed work to the request's `?timeout=`; the HTTP server has its own limit.

    Raises:
        BadRequestError: the parameter `timeout` is not a duration.
        TimeoutStatusError: the time is over.
    """
    try:
        timeout_s = parse_duration(query.text("timeout") or "0")
    except ValueError as error:
        why = f"invalid timeout specified in the request URL - {error}"
        raise BadRequestError(why) from error
    try:
        async with asyncio.timeout(timeout_s if timeout_s > 0 else None):
            yield
    except TimeoutError as error:
        raise TimeoutStatusError(OUT_OF_TIME) from error
