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
from wherry.apiserver.rest.accept import check_plain
from wherry.apiserver.rest.audit import describe, log_reply
from wherry.apiserver.rest.documents import HEALTH, PUBLIC, Documents
from wherry.apiserver.rest.info import PROXY, READS, STREAMS, Paths, action_of, request_info
from wherry.apiserver.rest.objects import Objects
from wherry.apiserver.rest.query import list_options
from wherry.apiserver.rest.render import indented, is_for_people, warning_headers
from wherry.apiserver.tunnel.agent import Dialer, TcpDialer
from wherry.apiserver.tunnel.proxy.handler import Proxies
from wherry.apiserver.tunnel.streams import PodStreams
from wherry.apiserver.tunnel.usage import NodeUsage
from wherry.apiserver.verbs import ANONYMOUS, Action, Attributes, Context, User, Verbs, not_allowed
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
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.resource import Resource
from wherry.kinds.schema import normalize

log = logging.getLogger(__name__)

_METRICS = ("apis", metrics_kinds.GROUP, metrics_kinds.VERSION)
_APPLY = "apply-patch"
_CERTIFIED = "certified"
_NOTHING = Attributes("")


class RestHandler:
    """The `Handler` of the HTTP server."""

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
        admit_connect: Callable[[Context, Action, str], Awaitable[None]] | None = None,
        aggregator: Aggregator | None = None,
    ) -> None:
        """Build one.

        Args:
            verbs: What can be done.
            gate: Who is who and who may what.
            documents: What is not an object.
            dialer: Connects to agents.
            clock: The time.
            metrics: Counters.
            catalogue: The kinds that are served.
            watch_s: Tells how long a watch lasts whose client does not say.
            direct: Connects to what is proxied and behind no agent; by TCP.
            rng: Chooses among endpoints of a proxied Service; without one, the first is asked.
            filters: With audit and flow control; by default without.
            admit_connect: Admission of exec, attach, port-forward and proxy.
            aggregator: Forwards requests for the APIs of APIServices.
        """
        self._gate = gate
        self._filters = filters or Filters(gate)
        self._admit_connect = admit_connect
        self._aggregator = aggregator
        self._documents = documents
        self._objects = Objects(verbs, gate, clock, metrics, watch_s)
        self._streams = PodStreams(verbs, dialer, metrics)
        self._proxies = Proxies(verbs, dialer, direct or TcpDialer(), metrics, rng)
        self._reviews = Reviews(gate, clock)
        self._usage = NodeUsage(verbs, gate, dialer)
        self._clock = clock
        self._metrics = metrics
        self._catalogue = catalogue
        self._paths = Paths(catalogue)

    async def __call__(self, request: Request) -> Reply:
        """Answer one request; a refusal is an answer too."""
        record = Record(_NOTHING)
        if not self._filters.audited:
            return await self._answer(request, record)
        describe(record, request)
        reply = None
        try:
            reply = await self._answer(request, record)
        except (asyncio.CancelledError, TimeoutError):
            record.code = TimeoutStatusError.code
            raise
        finally:
            record.code = record.code or 500
            log_reply(self._filters, record, reply)
        return reply

    async def _answer(self, request: Request, record: Record) -> Reply:
        began = self._clock.monotonic()
        path, _, raw_query = request.target.partition("?")
        parts = self._paths.split(path)
        action = ctx = seat = None
        reply: Reply
        try:
            query = Query(raw_query)
            action = self._action(request, path, parts, query)
            asked = action.attributes if action else request_info(request.method, parts, query)
            record.asked = selected(asked, query.text("fieldSelector")) if raw_query else asked
            user = await self._user(request) or self._anonymous(parts, record.asked)
            ctx, seat = await self._filters.enter(record, user, request.header_lines)
            if not (request.method in READS and parts[0] in PUBLIC):
                self._filters.authorize(ctx, record.asked)
            if action is not None:
                reply = await self._perform(action, request, query, ctx)
            elif self._paths.route(path, parts) is not None:
                raise not_allowed()
            else:
                async with _allotted(query):
                    reply = await self._other(parts, asked, request, query, ctx.user)
        except StatusError as error:
            record.status = error.to_status()
            # A client that renewed its certificate shows it on a new connection only.
            outdated = isinstance(error, UnauthorizedError) and request.peer.certificate is not None
            reply = status_response(error, close=outdated)
        finally:
            self._filters.leave(seat)
        if ctx is not None and ctx.warnings and not isinstance(reply, Upgrade):
            reply.headers = [*reply.headers, *warning_headers(ctx.warnings)]
        people = is_for_people(raw_query, request.headers.get("user-agent", ""))
        if people and path.startswith("/api") and record.asked.subresource != PROXY:
            reply = indented(reply)
        record.code = 101 if isinstance(reply, Upgrade) else reply.status
        self._count(request, record, self._clock.monotonic() - began, served=bool(action and ctx))
        return reply

    def _count(self, request: Request, record: Record, seconds: float, *, served: bool) -> None:
        """Count a request; only a resource that is `served` becomes a label."""
        asked = record.asked if served else _NOTHING
        verb = asked.verb if served else request.method.lower()
        if served and verb == "patch" and _APPLY in request.headers.get("content-type", ""):
            verb = "apply"
        self._metrics.count("rest", verb, address_of(asked), record.code, seconds)
        if log.isEnabledFor(logging.DEBUG):
            path = request.target.partition("?")[0]
            extra = {"user": (record.impersonated or record.user).name, "seconds": seconds}
            log.debug("%s %s %d", request.method, path, record.code, extra=extra)

    async def _user(self, request: Request) -> User | None:
        """Return who asks, None without credentials; a certificate's user is kept while it is valid."""
        peer = request.peer
        known: Certified | None = peer.cache.get(_CERTIFIED)
        if known is not None and self._clock.now() <= known.until_s:
            return known.user
        given = request.headers.get("authorization")
        token = bearer(given) if given else ""
        if request.upgrade and not token:
            token = websocket_bearer(request.headers.get("sec-websocket-protocol", ""))
        if not token and peer.certificate is None:
            return None
        user = await self._gate.authenticate(peer.certificate, token)
        if not token and peer.certificate is not None:
            peer.cache[_CERTIFIED] = self._gate.certified(peer.certificate)
        return user

    def _anonymous(self, parts: Sequence[str], asked: Attributes) -> User:
        """Accept a request without credentials only for what is public, or what a role allows."""
        if parts[0] not in PUBLIC:
            try:
                authorize(self._gate, ANONYMOUS, asked)
            except ForbiddenError:
                raise UnauthorizedError("Unauthorized") from None
        return ANONYMOUS

    def _action(
        self, request: Request, path: str, parts: tuple[str, ...], query: Query
    ) -> Action | None:
        """Return the action, if it is served. Why it is not is told only after authorization."""
        try:
            route = self._paths.route(path, parts)
            return None if route is None else action_of(request.method, route, query)
        except StatusError:
            return None

    async def _perform(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        if action.resource.deprecated:
            ctx.warnings.append(action.resource.deprecated)
        if action.subresource == PROXY or action.subresource in STREAMS:
            return await self._connect(action, request, query, ctx)
        if action.verb == "watch" or action.subresource == "log":
            return await self._stream(action, request, query, ctx)
        if not query.text("timeout"):
            return await self._objects.perform(action, request, query, ctx)
        async with _allotted(query):
            return await self._objects.perform(action, request, query, ctx)

    async def _connect(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        if action.subresource in STREAMS:
            # A WebSocket begins with GET, and a role that only reads must not run commands.
            self._filters.authorize(ctx, replace(action.attributes, verb="create"))
        if self._admit_connect is not None:
            await self._admit_connect(ctx, action, request.target)
        if action.subresource == PROXY:
            return await self._proxies.connect(action, request, ctx.user)
        return await self._streams.connect(action, request, query, ctx.user)

    async def _stream(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        socket = None
        if request.upgrade and request.headers.get("upgrade", "").lower() == "websocket":
            from wherry.apiserver.rest.websocket import WebSocket  # rarely needed

            socket = WebSocket(request, watch=action.verb == "watch")
        if action.verb == "watch":
            reply = await self._objects.perform(action, request, query, ctx)
        else:
            reply = await self._streams.log(action, query, ctx.user)
        return reply if socket is None else socket.carry(reply)

    async def _other(
        self, parts: Sequence[str], asked: Attributes, request: Request, query: Query, user: User
    ) -> Reply:
        if self._aggregator and (forwarded := await self._aggregator.forward(parts, request, user)):
            return await self._proxies.reply(forwarded, _NOTHING, request)
        reads = request.method in READS
        if (row := self._review_row(parts)) is not None:
            return await self._review(row, asked.namespace, request, user)
        if tuple(parts[:3]) == _METRICS and len(parts) > 3:
            options = partial(list_options, query)
            body = await self._usage.answer(parts[3:], request.method, options, user)
            return Response(body=body, headers=[NO_CACHE])
        try:
            answer = await self._documents.answer(parts, request, query)
        except NotFoundError:
            if parts[0] in ("api", "apis"):
                raise
            return Response(404, b"404 page not found\n", TEXT, [NO_CACHE])
        if not reads and parts[0] not in HEALTH:
            raise not_allowed()
        return answer

    def _review_row(self, parts: Sequence[str]) -> Resource | None:
        """Return the review that a path asks: `/apis/G/V/[namespaces/NS/]PLURAL`."""
        namespaced = len(parts) == 6 and parts[3] == "namespaces"
        if parts[0] != "apis" or not (namespaced or len(parts) == 4):
            return None
        row = self._catalogue.at(parts[1], parts[2], parts[-1], by="reviews")
        return row if row is not None and row.kind.namespaced == namespaced else None

    async def _review(
        self, row: Resource, namespace: str, request: Request, user: User
    ) -> Response:
        if request.method != "POST":
            raise not_allowed()
        check_plain(request.headers.get("accept", ""), row.kind.qualified)
        content_type = request.headers.get("content-type", "")
        decoded, _ = decode_object(request.body, content_type, row.kind)
        obj, _ = normalize(row.kind, decoded, "Ignore")
        answered = await self._reviews.answer(row.kind.kind, obj, user, namespace)
        return Response(201, orjson.dumps(answered), headers=[NO_CACHE])


@asynccontextmanager
async def _allotted(query: Query) -> AsyncIterator[None]:
    """Give up when the client no longer waits; the server's own timeout is the HTTP server's.

    Raises:
        BadRequestError: the client names a time that is none.
        TimeoutStatusError: it is over.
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
