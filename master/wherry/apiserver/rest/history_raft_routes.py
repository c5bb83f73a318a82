"""Wherry's own REST routes `/history` and `/raft`; `wherry.client.history` is their client.

    GET                                  answer                  needs
    /history                             the recorded span       any authenticated user
    /history/changes?namespace=NS        changes of all kinds    the same; shows what it may list
    /history/changes/PATH-OF-AN-OBJECT   that object's changes   `list` of its kind
    /history/at/TIME/PATH                what PATH was then      `list` of its kind
    /raft                                the store's members     `get` of this nonResourceURL

A reader's history begins when the right to `list` was granted.
Below `/history/at/TIME`, discovery answers as it does today, so that kubectl works there.
With `?former=true`, PATH also reaches earlier namespaces of its name, and needs `list` in all.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from wherry.api.errors import (
    BadRequestError,
    ForbiddenError,
    MethodNotAllowedError,
    NotFoundError,
    ServiceUnavailableError,
    UnavailableError,
)
from wherry.api.history import FORMER, HISTORY, RAFT, Raft
from wherry.api.times import parse_time
from wherry.apiserver.access.authentication.client_certificates import is_of_node
from wherry.apiserver.access.authorization.pod_summary import gets_summaries
from wherry.apiserver.access.gate import AuthGate, with_field_selector
from wherry.apiserver.history.database import LATEST
from wherry.apiserver.history.grants import GrantTimes
from wherry.apiserver.history.reader import HistoryReader, HistoryWindow
from wherry.apiserver.history.recorded_keys import KeyLocation
from wherry.apiserver.metrics import RequestMetrics
from wherry.apiserver.registry.versions import VersionConvertingVerbs
from wherry.apiserver.rest.objects import ResourceHandler
from wherry.apiserver.rest.render import warning_headers
from wherry.apiserver.rest.request_info import READS, parse_route, request_info
from wherry.apiserver.store_loss import StoreLoss
from wherry.apiserver.verbs import ApiRequest, RequestAttributes, User, Verbs
from wherry.http.message import NO_CACHE, QueryParameters, Reply, Request, Response
from wherry.kinds.catalogue import Catalogue

_ROOTS: Final = (HISTORY[1:], RAFT[1:])
_DISCOVERY: Final = re.compile(
    r"/history/at/[^/?]+(?=/(?:api(?:/[^/?]+)?|apis(?:/[^/?]+){0,2}|version|openapi/[^?]+)/?(?:\?|$))"
)
_NO_QUERY: Final = QueryParameters("")


class HistoryRoute(NamedTuple):
    """A parsed history or Raft route: the API path inside it, and the attributes to authorize."""

    inner: Sequence[str]
    asked: RequestAttributes
    open: bool = False
    """Every authenticated user may use this route."""


def strip_history_prefix(target: str) -> str:
    """Strip the history prefix from a discovery URL; return any other URL unchanged."""
    found = _DISCOVERY.match(target)
    return target[found.end() :] if found else target


def parse_history_route(
    method: str, parts: Sequence[str], query: QueryParameters
) -> HistoryRoute | None:
    """Parse a request for `/history` or `/raft`; None for other routes."""
    if parts[0] not in _ROOTS:
        return None
    itself = request_info(method, parts, query)
    match parts:
        case ["history"] | ["history", "changes"]:
            return HistoryRoute((), itself, open=True)
        case ["history", "at", _, *inner] if inner:
            fields = query.text("fieldSelector")
        case ["history", "changes", *inner]:
            fields = ""
        case _:
            return HistoryRoute((), itself)
    asked = request_info("GET", inner, _NO_QUERY)
    if asked.path:
        return HistoryRoute((), itself)
    # A list of Namespaces lies in none of them.
    everywhere = (asked.group, asked.resource) == ("", "namespaces") or query.flag(FORMER)
    namespace = "" if everywhere else asked.namespace
    listing = replace(asked, verb="list", namespace=namespace, subresource="")
    return HistoryRoute(inner, with_field_selector(listing, fields))


class HistoryAndRaftHandler:
    """Serves `/history` and `/raft` for requests that are already authorized.

    `past` is None if the server keeps no history, and `raft` if the store is not Wherry's own.
    `grants` is needed with `past`.
    """

    def __init__(
        self,
        gate: AuthGate,
        metrics: RequestMetrics,
        past: HistoryReader | None = None,
        raft: Callable[[], Awaitable[Raft]] | None = None,
        grants: GrantTimes | None = None,
    ) -> None:
        self._grants = grants
        self._gate = gate
        self._metrics = metrics
        self._past = past
        self._raft = raft

    async def handle_request(
        self,
        parts: Sequence[str],
        target: HistoryRoute,
        http: Request,
        query: QueryParameters,
        user: User,
    ) -> Reply:
        """Return the response for a `/history` or `/raft` request, or raise `StatusError`."""
        if http.method not in READS or query.flag("watch"):
            raise MethodNotAllowedError("the history and the store's state can only be read")
        if parts[0] == _ROOTS[1]:
            return _json_response(await self._raft_status(parts))
        if is_of_node(user) or gets_summaries(user):  # a pod of that name has run elsewhere
            raise ForbiddenError("forbidden: a node may not read the history")
        if (past := self._past) is None or (grants := self._grants) is None:
            raise NotFoundError("this API server keeps no history: see --history-max-age")
        if len(parts) == 1:
            span = await past.recorded_span()
            pods = (KeyLocation("", "", "pods", name) for name in span.trimmed)
            own = {p.namespace: span.trimmed[p.namespace] for p in pods if self._may_list(user, p)}
            return _json_response(replace(span, trimmed=own))
        await grants.catch_up(user)
        if target.open:
            allowed = partial(self._may_list, user)
            return _json_response(
                await past.timeline(
                    query.text("namespace"),
                    _parse_window(query),
                    allowed,
                    lambda place: grants.since(user, _listing(place)),
                )
            )
        request = await _build_history_request(past, target, user)
        former = query.flag(FORMER)
        granted = await grants.since(user, target.asked)
        if parts[1] == "changes":
            if not request.name:
                raise BadRequestError(f"name an object, or ask {HISTORY}/changes?namespace=NAME")
            return _json_response(
                await past.object_changes(
                    request, _parse_window(query), former=former, granted=granted
                )
            )
        moment = await past.snapshot_at(
            _parse_microseconds(parts[2]), former=former, granted=granted
        )
        verbs = VersionConvertingVerbs(cast("Verbs", moment), clock=moment)
        objects = ResourceHandler(verbs, moment, self._metrics, lambda: None, StoreLoss())
        reply = await objects.perform(request, http, query)
        if isinstance(reply, Response) and request.warnings:
            reply.headers = [*reply.headers, *warning_headers(request.warnings)]
        return reply

    async def _raft_status(self, parts: Sequence[str]) -> Raft:
        if self._raft is None or len(parts) > 1:
            raise NotFoundError(f"only an API server on Wherry's own store has {RAFT}")
        try:
            return await self._raft()
        except UnavailableError as error:
            raise ServiceUnavailableError(str(error), retry_after_s=1) from error

    def _may_list(self, user: User, place: KeyLocation) -> bool:
        return self._gate.authorize(user, _listing(place)).allowed


def _listing(place: KeyLocation) -> RequestAttributes:
    return RequestAttributes("list", place.group, "", place.plural, namespace=place.namespace)


async def _build_history_request(
    past: HistoryReader, target: HistoryRoute, user: User
) -> ApiRequest:
    route = parse_route(target.inner, past.registry.catalogue)
    if target.inner[1:2] == ["metrics.k8s.io"] or (route and (route.subresource or route.watch)):
        raise MethodNotAllowedError(
            "logs, metrics and subresources are not recorded in the history"
        )
    if route is None and target.asked.group:
        name = f"{target.asked.resource}.{target.asked.group}"
        route = parse_route(target.inner, Catalogue(await past.resources_of_deleted_crd(name)))
    if route is None or route.subresource or route.watch:
        raise NotFoundError("the server could not find the requested resource")
    if "list" not in route.resource.verbs:
        raise MethodNotAllowedError(
            f"{route.resource.kind.qualified} are not recorded in the history"
        )
    verb = "get" if route.name else "list"
    return ApiRequest(verb, route.resource, route.namespace, route.name, user=user)


def _parse_window(query: QueryParameters) -> HistoryWindow:
    since, until = (_parse_microseconds(query.text(name) or "0") for name in ("since", "until"))
    return HistoryWindow(since, until, max(query.number("limit") or 0, 0), query.text("continue"))


def _parse_microseconds(text: str) -> int:
    """Parse epoch seconds or an RFC 3339 time into epoch microseconds."""
    try:
        seconds = parse_time(text) if ":" in text else float(text)
    except (ValueError, OverflowError):
        seconds = -1.0
    if not 0 <= seconds <= LATEST / 1e6:
        raise BadRequestError(f"invalid time {text[:64]!r}: expected epoch seconds or RFC 3339")
    return round(seconds * 1e6)


def _json_response(document: object) -> Response:
    return Response(body=msgspec.json.encode(document), headers=[NO_CACHE])
