"""The interface of authentication and authorization, bearer tokens, and impersonation.

Per-request values are msgspec structs: a frozen dataclass costs ten times as much to create.

`kubectl --as=USER --as-group=GROUP` impersonates another user, by request headers:

    Impersonate-User: USER            any number of   Impersonate-Group: GROUP
    Impersonate-Uid: UID                              Impersonate-Extra-KEY: VALUE

The authenticated user needs the verb `impersonate` for each header: on `users` (or on
`serviceaccounts` of a namespace), `groups`, `uids` and `userextras/KEY` (upstream's rules). A
request with a header that it may not use is refused. To ignore the header would be worse: a client
that asks for fewer rights would act with all of its own. `constrained_impersonation.py` has
narrower permissions.
"""

from base64 import urlsafe_b64decode
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, Protocol
from urllib.parse import unquote

import msgspec

from wherry.api.errors import (
    BadRequestError,
    ForbiddenError,
    InvalidSelectorError,
    ServiceUnavailableError,
)
from wherry.api.selectors import parse_fields
from wherry.apiserver.access.authentication.client_certificates import CertificateUser
from wherry.apiserver.access.constrained_impersonation import impersonation_modes
from wherry.apiserver.verbs import ANONYMOUS, RequestAttributes, User

PROTOCOL_TOKEN: Final = "base64url.bearer.authorization.k8s.io."  # noqa: S105 - a prefix
"""The prefix of the subprotocol that carries a bearer token: browsers cannot set headers on a
WebSocket."""
PREFIX = "impersonate-"
_EXTRA = f"{PREFIX}extra-"
_ACCOUNT = "system:serviceaccount:"
_AUTHENTICATED = "system:authenticated"
_AUTHN_GROUP = "authentication.k8s.io"


class AuthorizationDecision(msgspec.Struct, frozen=True):
    """An authorization result. `reason` is for the user; `pending` means the server is starting."""

    allowed: bool
    reason: str = ""
    pending: bool = False


ALLOWED: Final = AuthorizationDecision(allowed=True)
NO_OPINION: Final = AuthorizationDecision(allowed=False)


class AuthGate(Protocol):
    """The authentication and authorization interface that the REST and gRPC listeners call."""

    async def authenticate(self, certificate: bytes | None, token: str) -> User:
        """Return the user of a client certificate (verified by TLS) or bearer token.

        A valid certificate takes precedence over the token. `certificate` is PEM, followed by the
        intermediates that the client sent, or DER.

        Raises:
            UnauthorizedError: neither the certificate nor the token names a user.
        """
        ...

    def certificate_user(self, certificate: bytes) -> CertificateUser | None:
        """Return a client certificate's user and cache deadline.

        The result is None if it names no user, or is a node's, which may be revoked at any time.

        Raises:
            UnauthorizedError: the certificate has expired, or its authority is not trusted.
        """
        ...

    async def review_token(
        self, token: str, audiences: Sequence[str]
    ) -> tuple[User, tuple[str, ...]]:
        """Answer a TokenReview: return the token's user and the `audiences` it is valid for.

        Empty `audiences` stand for the audiences of this cluster's API servers.

        Raises:
            UnauthorizedError: the token is invalid or for other audiences; the message says why.
        """
        ...

    def readiness_checks(self) -> dict[str, str]:
        """Return the failure of each readiness check by name, "" if the check passes."""
        ...

    def authorize(self, user: User, attributes: RequestAttributes) -> AuthorizationDecision:
        """Decide whether `user` may make the request."""
        ...

    def rules_for_user(self, user: User, namespace: str) -> tuple[Sequence[Any], Sequence[Any]]:
        """Return the rules of `user` in a namespace, as SelfSubjectRulesReview lists them.

        Returns:
            resourceRules and nonResourceRules, as dicts.
        """
        ...


def require_authorized(gate: AuthGate, user: User, attributes: RequestAttributes) -> None:
    """Raise unless `user` may make the request.

    Raises:
        ForbiddenError: the request is not allowed; the message is kube-apiserver's.
        ServiceUnavailableError: the roles are not loaded yet; clients retry or ask another server.
    """
    decision = gate.authorize(user, attributes)
    if decision.allowed:
        return
    if decision.pending:
        raise ServiceUnavailableError(decision.reason, retry_after_s=1)
    raise forbidden_error(user, attributes, decision.reason)


def effective_user(
    gate: AuthGate, user: User, headers: Iterable[tuple[str, str]], request: RequestAttributes
) -> User:
    """Return the user that the Impersonate-* headers name, or `user` if there are none.

    Raises:
        BadRequestError: the headers name groups, a uid or extra fields, but no user.
        ForbiddenError: `user` may not impersonate that identity.
    """
    wanted = parse_impersonation(headers)
    if wanted is None:
        return user
    try:
        for attributes in wanted.needed:
            require_authorized(gate, user, attributes)
    except ForbiddenError:
        for acts_as, needed in impersonation_modes(user, wanted.user, wanted.needed, request):
            if all(gate.authorize(user, attributes).allowed for attributes in needed):
                return acts_as
        raise
    return wanted.user


def with_field_selector(attributes: RequestAttributes, fields: str) -> RequestAttributes:
    """Add the field selector `fields` to the attributes of a list, watch or deletecollection.

    Other requests ignore selectors. A list with `metadata.name=web` is authorized as a request for
    the object `web`, so `resourceNames` can allow it. A watch with a name in its path is served
    without the selector, so there the selector must not grant access.
    """
    if (
        not fields
        or attributes.name
        or attributes.verb not in ("list", "watch", "deletecollection")
    ):
        return attributes
    name = (
        ""
        if attributes.verb == "deletecollection"
        else required_field_value(fields, "metadata.name")
    )
    return msgspec.structs.replace(attributes, name=name, fields=fields)


def required_field_value(fields: str, path: str) -> str:
    """Return the value that a field selector requires at `path`, "" if it requires none."""
    try:
        terms = parse_fields(fields).terms
    except InvalidSelectorError:
        return ""
    return next((term.value for term in terms if term.path == path and not term.negate), "")


def forbidden_error(user: User, attributes: RequestAttributes, reason: str = "") -> ForbiddenError:
    """Return the 403 for a user and a request, in kube-apiserver's words."""
    tail = f": {reason}" if reason else ""
    who = f'User "{user.name}" cannot {attributes.verb}'
    if attributes.path:
        return ForbiddenError(f'forbidden: {who} path "{attributes.path}"{tail}')
    plural = attributes.resource
    group = attributes.group
    qualified = f"{plural}.{group}" if group else plural
    what = f"{plural}/{attributes.subresource}" if attributes.subresource else plural
    where = (
        f'in the namespace "{attributes.namespace}"'
        if attributes.namespace
        else "at the cluster scope"
    )
    name = f' "{attributes.name}"' if attributes.name else ""
    return ForbiddenError(
        f'{qualified}{name} is forbidden: {who} resource "{what}" in API group "{group}" '
        f"{where}{tail}",
        name=attributes.name,
        kind=plural,
        group=group,
    )


def parse_bearer_token(header: str) -> str:
    """Return the token of an Authorization header, "" where there is none.

    The header is split at single spaces, and text after the token is ignored. A scheme other than
    Bearer, or two spaces before the token, also give "". Source: apiserver `request/bearertoken`.
    """
    scheme, token, *_ = [*header.strip().split(" ", 2), ""]
    return token if scheme.lower() == "bearer" else ""


def websocket_bearer_token(protocols: str) -> str:
    """Return the bearer token in a Sec-WebSocket-Protocol header, "" if there is none.

    A browser can send no other header with a WebSocket. The token is ignored if it is the only
    subprotocol offered, since the server would have none to select.

    Source: apiserver `request/websocket`.
    """
    offered = [each.strip() for each in protocols.split(",")]
    tokens = [each for each in offered if each.startswith(PROTOCOL_TOKEN)]
    if len(tokens) != 1 or len(offered) == 1:
        return ""
    encoded = tokens[0].removeprefix(PROTOCOL_TOKEN)
    try:
        return urlsafe_b64decode(encoded + "=" * (-len(encoded) % 4)).decode()
    except ValueError:
        return ""


@dataclass(frozen=True, slots=True)
class Impersonation:
    """The user that a client asks to act as, and the permissions that the client needs for it."""

    user: User
    needed: Sequence[RequestAttributes]


def parse_impersonation(headers: Iterable[tuple[str, str]]) -> Impersonation | None:
    """Parse the Impersonate-* headers (names in lower case); None if there are none.

    Raises:
        BadRequestError: the headers name groups, a uid or extra fields, but no user.
    """
    asked = [(name, value) for name, value in headers if name.startswith(PREFIX)]
    return _build_impersonation(tuple(asked)) if asked else None


@lru_cache(maxsize=64)  # each controller sends the same header with every write
def _build_impersonation(headers: tuple[tuple[str, str], ...]) -> Impersonation:
    name = _last_header_value(headers, "user")
    uid = _last_header_value(headers, "uid")
    groups = [value for key, value in headers if key == f"{PREFIX}group"]
    extra: dict[str, list[str]] = {}
    for key, value in headers:
        if key.startswith(_EXTRA):
            extra.setdefault(unquote(key.removeprefix(_EXTRA)), []).append(value)
    if not name:
        raise BadRequestError("requested impersonation without impersonating a user")
    needed = [_impersonate_user_attributes(name)]
    needed += [
        RequestAttributes("impersonate", version="v1", resource="groups", name=g) for g in groups
    ]
    needed += [
        RequestAttributes("impersonate", _AUTHN_GROUP, "v1", "userextras", key, name=value)
        for key, values in extra.items()
        for value in values
    ]
    if uid:
        needed.append(RequestAttributes("impersonate", _AUTHN_GROUP, "v1", "uids", name=uid))
    return Impersonation(User(name, _impersonated_groups(name, groups), uid, extra), needed)


def _last_header_value(headers: Sequence[tuple[str, str]], what: str) -> str:
    return next((value for name, value in reversed(headers) if name == PREFIX + what), "")


def _parse_service_account(name: str) -> tuple[str, str] | None:
    """Parse `system:serviceaccount:NAMESPACE:NAME` into (namespace, name); None for other users."""
    namespace, colon, account = name.removeprefix(_ACCOUNT).partition(":")
    if name.startswith(_ACCOUNT) and namespace and colon and account and ":" not in account:
        return namespace, account
    return None


def _impersonate_user_attributes(name: str) -> RequestAttributes:
    account = _parse_service_account(name)
    if account is None:
        return RequestAttributes("impersonate", version="v1", resource="users", name=name)
    return RequestAttributes(
        "impersonate",
        version="v1",
        resource="serviceaccounts",
        namespace=account[0],
        name=account[1],
    )


def _impersonated_groups(name: str, requested_groups: Sequence[str]) -> tuple[str, ...]:
    if name == ANONYMOUS.name or ANONYMOUS.groups[0] in requested_groups:
        return tuple(dict.fromkeys((*requested_groups, *ANONYMOUS.groups)))
    account = _parse_service_account(name)
    own = requested_groups
    if account is not None and not requested_groups:
        own = ("system:serviceaccounts", f"system:serviceaccounts:{account[0]}")
    return tuple(dict.fromkeys((*own, _AUTHENTICATED)))
