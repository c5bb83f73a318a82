"""Authenticates the ID tokens of an OpenID Connect provider (`--oidc-issuer-url`).

The provider's keys are fetched with the first token, so the API server starts while the provider is
down. They are fetched again for a token that none of them verifies, and after an hour, so that a
withdrawn key stops counting. While the provider does not answer, the last keys stay in use.
Source: apiserver `plugin/pkg/authenticator/token/oidc`.
"""

import asyncio
import logging
import math
import ssl
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import quote, urljoin, urlsplit

import jwt
import msgspec

from wherry.api.clock import Clock
from wherry.api.errors import UnavailableError, WherryError
from wherry.apiserver.access.authentication.client_certificates import (
    CREDENTIAL,
    authenticated_groups,
)
from wherry.apiserver.access.authentication.tokens import InvalidTokenError
from wherry.apiserver.bodies.unicode import repair_json_unicode
from wherry.apiserver.verbs import User
from wherry.http.client import ClientConnection, ClientResponse, send_request

log = logging.getLogger(__name__)
ALGORITHMS: Final = tuple(f"{a}{bits}" for a in ("RS", "ES", "PS") for bits in (256, 384, 512))
Fetch = Callable[[str], Awaitable[bytes]]
"""Returns the document at a URL; raises WherryError, OSError or ValueError."""
_FETCH_S: Final = 5.0
_PAUSE_S: Final = 10.0
"""The least time between two fetches of the provider's keys: anybody can send tokens that no key
verifies."""
_KEYS_S: Final = 3600.0
_LEEWAY_S: Final = 300.0
"""How far the provider's clock may be ahead."""
_MAX_BYTES: Final = 1 << 20
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_MAX_REQUESTS: Final = 10


@dataclass(frozen=True, slots=True)
class OidcConfig:
    """The values of the `--oidc-*` flags; `username_prefix` is resolved, "" for no prefix."""

    issuer: str
    client_id: str
    username_claim: str = "sub"
    username_prefix: str = ""
    groups_claim: str = ""
    groups_prefix: str = ""
    required_claims: Mapping[str, str] = field(default_factory=dict)
    algorithms: tuple[str, ...] = ("RS256",)


class _DiscoveryDocument(msgspec.Struct):
    issuer: str
    jwks_uri: str


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class _RegisteredClaims(msgspec.Struct):
    iss: str
    aud: str | list[str]
    exp: float | str
    nbf: float | str | None = None
    jti: Any = None


def user_from_claims(claims: dict[str, Any], config: OidcConfig, now: float) -> User:
    """Return the user that an ID token's claims name; the caller has verified the signature.

    Raises:
        InvalidTokenError: the claims are for another client or time, or name no user.
    """
    try:
        token = msgspec.convert(claims, _RegisteredClaims)
        listed = claims.get(config.groups_claim) if config.groups_claim else None
        groups = msgspec.convert(_string_as_list(listed or []), list[str])
        begin_s, end_s = (
            0.0 if token.nbf is None else _time_claim_s(token.nbf),
            _time_claim_s(token.exp),
        )
    except msgspec.DecodeError as error:
        raise InvalidTokenError(f"oidc: parse claims: {error}") from error
    if token.iss != config.issuer or config.client_id not in _string_as_list(token.aud):
        raise InvalidTokenError(f'oidc: expected audience "{config.client_id}" of {config.issuer}')
    if not begin_s - _LEEWAY_S <= now < end_s:
        raise InvalidTokenError("oidc: token is expired or not valid yet")
    name = claims.get(config.username_claim)
    if not isinstance(name, str) or not name:
        raise InvalidTokenError(f'oidc: parse username claims "{config.username_claim}"')
    if config.username_claim == "email" and claims.get("email_verified", True) is not True:
        raise InvalidTokenError("oidc: email not verified")
    for claim, value in config.required_claims.items():
        if claims.get(claim) != value:
            raise InvalidTokenError(f"oidc: required claim {claim} value does not match")
    has_id = isinstance(token.jti, str) and token.jti
    name = config.username_prefix + name
    return User(
        name,
        authenticated_groups(name, [config.groups_prefix + group for group in groups]),
        extra={CREDENTIAL: [f"JTI={token.jti}"]} if has_id else {},
    )


def _time_claim_s(time: float | str) -> float:
    """Return a time claim's value: some providers send the number in a string."""
    if not isinstance(time, str):
        return time
    if time != time.strip():
        raise msgspec.DecodeError(f"invalid number {time!r}")
    return msgspec.json.decode(time, type=float)


def _string_as_list(value: Any) -> Any:
    return [value] if isinstance(value, str) else value


class OidcVerifier:
    """Verifies ID tokens with the provider's keys."""

    def __init__(self, config: OidcConfig, fetch: Fetch, clock: Clock) -> None:
        self.config = config
        self._fetch = fetch
        self._clock = clock
        self._keys: list[jwt.PyJWK] = []
        self._asked_s = -math.inf
        self._fetching = asyncio.Lock()

    async def authenticate(self, token: str) -> User:
        """Return the user of an ID token.

        Raises:
            InvalidTokenError: the token is invalid, or the provider's keys are not known.
        """
        claims = self._verified_claims(token) if self._keys_age_s() < _KEYS_S else None
        if claims is None:
            await self._refresh_keys()
            claims = self._verified_claims(token)
        if claims is None:
            why = "failed to verify signature" if self._keys else "authenticator not initialized"
            raise InvalidTokenError(f"oidc: {why}")
        return user_from_claims(claims, self.config, self._clock.now())

    def _keys_age_s(self) -> float:
        return self._clock.monotonic() - self._asked_s

    def _verified_claims(self, token: str) -> dict[str, Any] | None:
        for key in self._keys:
            # TypeError: the key is of another type than the token's algorithm needs.
            with suppress(jwt.PyJWTError, TypeError, msgspec.DecodeError):
                if jwt.get_unverified_header(token).get("kid") in (None, "", key.key_id):
                    payload = jwt.api_jws.decode(token, key.key, list(self.config.algorithms))
                    return msgspec.json.decode(repair_json_unicode(payload), type=dict[str, Any])
        return None

    async def _refresh_keys(self) -> None:
        async with self._fetching:
            if self._keys_age_s() < _PAUSE_S:
                return
            try:
                async with asyncio.timeout(_FETCH_S):
                    self._keys = await self._fetch_keys()
            except (
                WherryError,
                OSError,
                ValueError,
                TypeError,
                msgspec.DecodeError,
                jwt.PyJWTError,
            ) as error:
                log.warning("oidc: cannot fetch the keys of %s: %r", self.config.issuer, error)
            self._asked_s = self._clock.monotonic()

    async def _fetch_keys(self) -> list[jwt.PyJWK]:
        url = f"{self.config.issuer.rstrip('/')}/.well-known/openid-configuration"
        provider = msgspec.json.decode(await self._fetch(url), type=_DiscoveryDocument)
        if provider.issuer != self.config.issuer:
            raise ValueError(f"the provider reports its issuer as {provider.issuer!r}")
        found = msgspec.json.decode(await self._fetch(provider.jwks_uri), type=_KeySet)
        return jwt.PyJWKSet([key for key in found.keys if key.get("use", "sig") == "sig"]).keys


async def fetch_https(context: ssl.SSLContext, url: str) -> bytes:
    """Return the body of an HTTPS GET of `url`, following redirects to HTTPS URLs.

    With `context` bound, the function is a `Fetch` for `OidcVerifier`.
    """
    for _ in range(_MAX_REQUESTS):
        answer, body = await _https_get(context, url)
        if answer.status == 200:
            return body
        location = next((v for name, v in answer.headers if name.lower() == "location"), "")
        if answer.status not in _REDIRECTS or not location:
            raise UnavailableError(f"{url}: status {answer.status}")
        url = urljoin(url, quote(location, safe="/?#&=%:@!$'()*+,;[]"))
    raise UnavailableError(f"{url}: stopped after {_MAX_REQUESTS} redirects")


async def _https_get(context: ssl.SSLContext, url: str) -> tuple[ClientResponse, bytes]:
    parts = urlsplit(url)
    if parts.scheme != "https" or not parts.hostname:
        raise ValueError(f"{url!r} is not an https URL")
    streams = await asyncio.open_connection(parts.hostname, parts.port or 443, ssl=context)
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    headers = [("Host", parts.netloc), ("User-Agent", "wherry-apiserver"), ("Connection", "close")]
    answer = await send_request(ClientConnection(*streams), "GET", target, headers)
    body = b""
    async with aclosing(answer.body()) as pieces:
        async for piece in pieces:
            body += piece
            if len(body) > _MAX_BYTES:
                raise UnavailableError(f"{url}: more than {_MAX_BYTES} bytes")
    return answer, body
