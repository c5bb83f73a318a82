"""The agent's server authenticates and authorizes its clients as the kubelet's webhook mode does.

A client shows a certificate of the cluster, or a bearer token that a TokenReview checks. A
SubjectAccessReview then asks for a subresource of this Node, which depends on the path. The API
server and administrators need no review, so they get in while every master is dead.
"""

import hashlib
from typing import Final

import orjson

from wherry.api import Json
from wherry.api.clock import Clock
from wherry.api.errors import (
    ForbiddenError,
    ServiceUnavailableError,
    StatusError,
    UnauthorizedError,
)
from wherry.api.kinds import Kind
from wherry.client.api import Api
from wherry.http import Request

API_SERVER: Final = "system:apiserver"
MASTERS: Final = "system:masters"
TOKEN_REVIEW: Final = Kind(
    "authentication.k8s.io", "v1", "TokenReview", "tokenreviews", namespaced=False
)
ACCESS_REVIEW: Final = Kind(
    "authorization.k8s.io", "v1", "SubjectAccessReview", "subjectaccessreviews", namespaced=False
)
AUTHENTICATED_S: Final = 120
ALLOWED_S: Final = 300
REFUSED_S: Final = 30
MAX_CACHED: Final = 1024
_VERBS: Final = {"GET": "get", "HEAD": "get", "POST": "create", "PUT": "update"}
_STREAMS: Final = ("exec", "attach", "portForward", "dial")
"""The routes that need the verb `create` with any method: a WebSocket begins with GET, and `get`
must not give a shell."""
_SUBRESOURCES: Final = {
    "stats": ("stats",),
    "metrics": ("metrics",),
    "logs": ("log",),
    "pods": ("pods", "proxy"),
    "runningpods": ("pods", "proxy"),
    "healthz": ("healthz", "proxy"),
    "configz": ("configz", "proxy"),
}


class RequestAuthorizer:
    """Authenticates and authorizes requests to the agent of `node`.

    If `node` is "", a client needs access to all nodes.
    """

    def __init__(self, api: Api, clock: Clock, node: str) -> None:
        self._api = api
        self._clock = clock
        self._node = node
        self._cache: dict[bytes, tuple[float, Json]] = {}

    async def check(self, request: Request, route: str) -> None:
        """Raise unless the client may use `route`, the first segment of the request's path.

        Raises:
            StatusError: no user is known (401), the user is forbidden (403), or a review failed
                (503).
            UnavailableError: no API server answers.
        """
        user = await self._authenticate(request)
        if user["user"] == API_SERVER or MASTERS in user.get("groups", ()):
            return
        verb = "create" if route in _STREAMS else _VERBS.get(request.method, request.method.lower())
        asked = {"verb": verb, "version": "v1", "resource": "nodes", "name": self._node}
        subresources = _SUBRESOURCES.get(route, ("proxy",))
        for subresource in subresources:
            spec = {**user, "resourceAttributes": {**asked, "subresource": subresource}}
            if await self._create_review(ACCESS_REVIEW, spec, "allowed", ALLOWED_S):
                return
        raise ForbiddenError(
            f"Forbidden (user={user['user']}, verb={verb}, resource=nodes, "
            f"subresource(s)=[{' '.join(subresources)}])"
        )

    async def _authenticate(self, request: Request) -> Json:
        """Identify the client by certificate or token; return its SubjectAccessReview fields."""
        peer = request.peer
        if peer.certificate:
            pairs = [pair for part in peer.subject for pair in part]
            name = dict(pairs).get("commonName", "")  # of several, the last
            groups = [value for key, value in pairs if key == "organizationName"]
            has_own = {"system:authenticated", "system:unauthenticated"}.intersection(groups)
            if name != "system:anonymous" and not has_own:  # as the API server
                groups.append("system:authenticated")
            return {"user": name, "groups": groups}
        match request.headers.get("authorization", "").split():
            case [scheme, token] if scheme.lower() == "bearer" and token.isascii():
                spec = {"token": token}
                status = await self._create_review(
                    TOKEN_REVIEW, spec, "authenticated", AUTHENTICATED_S
                )
            case _:
                status = {}
        if not status:
            raise UnauthorizedError("Unauthorized")
        return {("user" if k == "username" else k): v for k, v in status["user"].items()}

    async def _create_review(self, kind: Kind, spec: Json, yes: str, keep_s: float) -> Json:
        """Create a TokenReview or SubjectAccessReview; return its status, or {} for a denial.

        `yes` names the status field that must be true. A success is cached for `keep_s`.
        """
        body = orjson.dumps({"spec": spec})
        key = hashlib.sha256(body).digest()
        now = self._clock.monotonic()
        until, status = self._cache.get(key, (now, {}))
        if now < until:
            return status
        try:
            status = orjson.loads(await self._api.create(kind, body))["status"]
        except StatusError as error:  # the agent was refused, not its client
            raise ServiceUnavailableError(f"{kind.kind} failed: {error}") from error
        status = status if status.get(yes) else {}
        self._cache.pop(key, None)
        self._cache[key] = (now + (keep_s if status else REFUSED_S), status)
        if len(self._cache) > MAX_CACHED:
            del self._cache[next(iter(self._cache))]
        return status
