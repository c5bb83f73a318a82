"""Converts method, path and query to an `ApiRequest`, or to `RequestAttributes` alone. Pure.

    /api/v1/pods                                    every namespace
    /api/v1/namespaces/NS/pods[/NAME[/SUBRESOURCE]]
    /apis/apps/v1/namespaces/NS/deployments/...
    /api/v1/nodes[/NAME[/SUBRESOURCE]]
    .../NAME/proxy/ANY/PATH                         the path after `proxy` is forwarded
    /api/v1/watch/...                               deprecated spelling of ?watch=true

A slash at the end changes nothing.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final
from urllib.parse import unquote

import msgspec

from wherry.api.errors import BadRequestError
from wherry.apiserver.verbs import (
    ApiRequest,
    RequestAttributes,
    check_path_segment,
    check_verb_is_served,
    method_not_allowed_error,
)
from wherry.http.message import QueryParameters, Request
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.resource import Resource

PROXY = "proxy"
NAMESPACE_SUBRESOURCES: Final = ("status", "finalize")
"""Segments after a namespace's name that are no resource in the namespace."""
_REMEMBERED = 2048
_SHORT = 200
"""Longer paths are not remembered."""
STREAMS = ("exec", "attach", "portforward")
_BY_METHOD = {"PUT": "update", "PATCH": "patch"}
_PROXIED = {"GET": "get", "HEAD": "get", "POST": "create", "DELETE": "delete", **_BY_METHOD}
READS: Final = ("GET", "HEAD")
_VERBS: Final = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
_WATCH: Final = re.compile(r"/+(?:api|apis/[^/]+)/[^/]+/watch/")
_ONE: Final = r"/+api/v1/(?:namespaces/[^/]+/(?:pods|services)|nodes)/[^/]+"
_STREAMED: Final = re.compile(rf"{_ONE}/(?:(?:attach|exec|log|portforward)/*$|proxy(?:/|$))")


class ResourceRoute(msgspec.Struct, frozen=True):
    """The resource, namespace, name and subresource in a URL path; name "" is the collection.

    `PathParser` shares one instance among requests.
    """

    resource: Resource
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    watch: bool = False


def split_path(path: str) -> tuple[str, ...]:
    """Return the decoded segments of a path, without empty ones at its ends."""
    parts = path.strip("/").split("/")
    return tuple(map(unquote, parts) if "%" in path else parts)


class PathParser:
    """Parses URL paths into routes, with an LRU cache, since clients repeat the same paths."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._version = catalogue.version
        self._split = lru_cache(_REMEMBERED)(split_path)
        self._parsed = lru_cache(_REMEMBERED)(self._parse)

    def split(self, path: str) -> tuple[str, ...]:
        """Split a URL path into decoded segments; short paths are cached."""
        return self._split(path) if len(path) < _SHORT else split_path(path)

    def find_route(self, path: str, parts: tuple[str, ...]) -> ResourceRoute | None:
        """Return the resource route of a path's segments, or None; short paths are cached."""
        if self._version != self._catalogue.version:  # routes would keep deleted kinds in memory
            self._version = self._catalogue.version
            self._parsed.cache_clear()
        return self._parsed(parts) if len(path) < _SHORT else self._parse(parts)

    def _parse(self, parts: tuple[str, ...]) -> ResourceRoute | None:
        return parse_route(parts, self._catalogue)


def parse_route(parts: Sequence[str], catalogue: Catalogue) -> ResourceRoute | None:
    """Return the `ResourceRoute` for a URL path's segments; None if they name no served resource.

    Raises:
        BadRequestError: a name cannot be one segment of a path.
    """
    if len(parts) >= 3 and parts[0] == "api":
        group = ""
        version = parts[1]
        rest = parts[2:]
    elif len(parts) >= 4 and parts[0] == "apis":
        group = parts[1]
        version = parts[2]
        rest = parts[3:]
    else:
        return None
    watch = rest[0] == "watch" and len(rest) > 1
    if watch:
        rest = rest[1:]
    namespace = ""
    if rest[0] == "namespaces" and len(rest) >= 3 and rest[2] not in NAMESPACE_SUBRESOURCES:
        namespace = rest[1]
        rest = rest[2:]
        resource = catalogue.find_by_plural(group, version, rest[0]) if namespace else None
    else:
        resource = catalogue.find_by_plural(group, version, rest[0])
    if len(rest) > 3 and rest[2] == PROXY:
        rest = rest[:3]
    if resource is None or len(rest) > 3 or "" in rest:
        return None
    name, subresource = (*rest[1:], "", "")[:2]
    check_path_segment("Namespace", namespace)
    check_path_segment("Name", name)
    route = ResourceRoute(resource, namespace, name, subresource, watch)
    return route if _is_valid_route(route) else None


def _is_valid_route(route: ResourceRoute) -> bool:
    """Tell whether a route's namespace and subresource are valid for its resource."""
    namespaced = route.resource.kind.namespaced
    if namespaced != bool(route.namespace) and (route.name or route.namespace):
        return False
    if route.watch and route.subresource == PROXY:
        return False
    return not route.subresource or route.resource.subresource(route.subresource) is not None


def build_api_request(method: str, route: ResourceRoute, query: QueryParameters) -> ApiRequest:
    """Return the `ApiRequest` for an HTTP method on a route, with its Kubernetes verb.

    Raises:
        MethodNotAllowedError: the resource does not serve the verb.
    """
    if route.subresource == PROXY:  # OPTIONS has no verb, so only the verb `*` allows it
        verb = _PROXIED.get(method, "")
        return ApiRequest(verb, route.resource, route.namespace, route.name, PROXY)
    verb = _verb_for_method(method, route, query)
    request = ApiRequest(verb, route.resource, route.namespace, route.name, route.subresource)
    check_verb_is_served(request)
    return request


def _verb_for_method(method: str, route: ResourceRoute, query: QueryParameters) -> str:
    if method in ("GET", "HEAD"):
        if route.watch or (not route.name and query.flag("watch")):
            return "watch"
        return "get" if route.name else "list"
    if method == "DELETE":
        if route.subresource:
            raise method_not_allowed_error()
        return "delete" if route.name else "deletecollection"
    if method == "POST" and bool(route.name) == bool(route.subresource):
        return "create"
    if method in _BY_METHOD and route.name:
        return _BY_METHOD[method]
    raise method_not_allowed_error()


def request_info(method: str, parts: Sequence[str], query: QueryParameters) -> RequestAttributes:
    """Return the attributes of a request that authorization checks, as upstream's RequestInfo.

    They are found without looking whether the resource exists or serves the verb, because a client
    that may not do something gets 403 before any 404 or 405.
    Source: apiserver `request.RequestInfoFactory`.

    A path of at least `/api/V/RESOURCE` or `/apis/G/V/RESOURCE` is a resource request; there, a
    method such as OPTIONS gives the verb "". Any other path is a non-resource URL, whose verb is
    the HTTP method in lower case.
    """
    prefix, *rest = parts
    if len(rest) < {"api": 2, "apis": 3}.get(prefix, len(parts)):
        verb = "get" if method in READS else method.lower()
        return RequestAttributes(verb, path="/" + "/".join(parts))
    group = rest.pop(0) if prefix == "apis" else ""
    version = rest.pop(0)
    watch = rest[0] == "watch" and len(rest) > 1
    namespace = ""
    if watch:
        rest.pop(0)
    if rest[0] == "namespaces" and len(rest) > 1:
        namespace = rest[1]
        if len(rest) > 2 and rest[2] not in NAMESPACE_SUBRESOURCES:
            rest = rest[2:]
    resource, name, subresource = (*rest, "", "")[:3]
    verb = _VERBS.get(method, "")
    if watch:
        verb = "watch"
    elif method in READS and not name:
        verb = "watch" if query.flag("watch") else "list"
    elif method in READS:
        verb = "get"
    elif method == "DELETE" and not name:
        verb = "deletecollection"
    return RequestAttributes(verb, group, version, resource, subresource, namespace, name)


def is_long_running(request: Request) -> bool:
    """Tell whether a request is long-running: a watch, logs, exec, attach, port-forward or proxy.

    Source: apiserver `filters.BasicLongRunningRequestCheck`, with kube-apiserver's verbs and
    subresources.
    """
    path, _, query = request.target.partition("?")
    if _WATCH.match(path):
        return True
    if "watch=" in query:
        with suppress(BadRequestError):  # it is told so by its handler
            return QueryParameters(query).flag("watch")
    return _STREAMED.match(path) is not None
