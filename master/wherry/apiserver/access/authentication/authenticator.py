"""Authentication: finds the `User` of a client certificate or a bearer token.

As in kube-apiserver (`authenticator.Config.New`), a client certificate takes precedence: if it
names a user, the token is not read. An expired certificate (`certificate_user`) is ignored if the
request also has a token, and refused if it has none.

Tokens are tried in this order: the static token file, ServiceAccount tokens (signature and times,
and whether the ServiceAccount and the pod that they are bound to still exist), bootstrap tokens
(`id.secret`, Secrets of kube-system), ID tokens (`oidc`). Verifying a ServiceAccount token's
signature is expensive, and its result never changes: it is cached by the token's digest.
"""

import base64
import binascii
import csv
import hashlib
import hmac
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Protocol

import orjson

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, UnauthorizedError
from wherry.api.objects import fence
from wherry.api.times import parse_time
from wherry.apiserver.access.authentication.client_certificates import (
    AUTHENTICATED,
    CREDENTIAL,
    CertificateUser,
    ClientCertificateVerifier,
    authenticated_groups,
)
from wherry.apiserver.access.authentication.credential_cache import CredentialCache
from wherry.apiserver.access.authentication.oidc import OidcVerifier
from wherry.apiserver.access.authentication.tokens import (
    InvalidTokenError,
    TokenConfig,
    TokenIdentity,
    TokenIssuer,
    unverified_issuer,
)
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.apiserver.verbs import User
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.pki.issuer_check import ClientCaBundle

BOOTSTRAPPERS = "system:bootstrappers"
BOOTSTRAP_TYPE = "bootstrap.kubernetes.io/token"
_BOOTSTRAP_TOKEN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})")
_BOOTSTRAP_GROUP = re.compile(rf"{BOOTSTRAPPERS}:[a-z0-9:-]{{0,255}}[a-z0-9]")
_DELETED_S = 60.0
"""A token ends this long after the deletionTimestamp of its account or pod, whatever finalizers
do.
"""
_INVALIDATED = "service account token has been invalidated"
_BOUND = {"Pod": kinds.POD, "Secret": kinds.SECRET, "Node": kinds.NODE}

_INVALID = "invalid bearer token"
_DELIMITER = re.compile(r"^[^#\s,;][^,;\t\n]*([,;\t])", re.MULTILINE)
_JWT = re.compile(r"[\w-]+\.[\w-]+\.[\w-]*", re.ASCII)
_EXTRA = "authentication.kubernetes.io/"


def read_token_file(text: str) -> dict[bytes, User]:
    """Read a static token file: lines of `token,user,uid,"group1,group2"`.

    Spreadsheets of some languages save semicolons or tabs instead of commas, and commas alone for
    an empty row. None of the three can be part of a bearer token (RFC 6750, section 2.1), so the
    first comma, semicolon or tab in the file is taken as the column delimiter.

    Returns:
        Users by the SHA-256 of their token.

    Raises:
        ConfigError: a line has too few columns.
    """
    users: dict[bytes, User] = {}
    for line, cells in _csv_rows(text):
        if not any(cells) or cells[0].startswith("#"):
            continue
        if len(cells) < 3 or not cells[0] or not cells[1]:
            raise ConfigError(f"token file, line {line}: expected token,user,uid[,groups]")
        groups = tuple(g.strip() for g in cells[3].split(",") if g.strip()) if cells[3:] else ()
        users[_token_digest(cells[0])] = User(
            cells[1], authenticated_groups(cells[1], groups), cells[2]
        )
    return users


def _csv_rows(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the cells of each CSV row of a static token file."""
    found = _DELIMITER.search(text)
    delimiter = found[1] if found else ","
    rows = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
    try:
        for row in rows:
            yield rows.line_num, [cell.strip() for cell in row]
    except csv.Error as error:
        raise ConfigError(f"token file, line {rows.line_num}: {error}") from error


class ObjectLookup(Protocol):
    """Finds an API object by resource, namespace and name; implemented by the registry."""

    async def find(
        self, resource: Resource, namespace: str, name: str, *, fresh: bool = False
    ) -> CacheEntry | None:
        """Return an object from the watch cache, or None if the object does not exist.

        With `fresh`, or on a cache miss, the object is read from the store.
        """
        ...


class Authenticator:
    """Authenticates client certificates and bearer tokens, and briefly caches the valid ones."""

    def __init__(
        self,
        lookup: ObjectLookup,
        *,
        clock: Clock,
        tokens: TokenConfig | None = None,
        static: Mapping[bytes, User] | None = None,
        authorities: ClientCaBundle | None = None,
        oidc: OidcVerifier | None = None,
    ) -> None:
        """Combine the ways to authenticate.

        Args:
            lookup: Finds ServiceAccounts, pods and Secrets (the registry).
            clock: Tells which tokens and certificates are expired.
            tokens: The key of ServiceAccount tokens; without one they are not accepted.
            static: Users by digest, from `read_token_file`.
            authorities: The CAs of client certificates; None leaves the CA check to TLS.
            oidc: Verifies ID tokens; without it they are not accepted.
        """
        self._lookup = lookup
        self._clock = clock
        self._audiences = tokens.audiences if tokens else ()
        self._issuer = TokenIssuer(tokens) if tokens and tokens.signing_key else None
        self._oidc = oidc
        self._static = dict(static or {})
        self._certificates = ClientCertificateVerifier(clock, authorities)
        self._accounts: CredentialCache[tuple[TokenIdentity, User]] = CredentialCache(
            clock.monotonic
        )

    async def authenticate(self, certificate: bytes | None, token: str) -> User:
        """Return the user of a client certificate (verified by TLS) or token.

        Raises:
            UnauthorizedError: the certificate has no user or has expired, and the token is not
                valid, or there is neither (the listeners let ANONYMOUS see health and version).
        """
        refusal = UnauthorizedError("Unauthorized")
        try:
            if (
                certificate
                and (known := self._certificates.certificate_user(certificate)) is not None
            ):
                return known.user
        except UnauthorizedError as error:
            refusal = error
        if token:
            return await self._authenticate_token(token)
        raise refusal

    def certificate_user(self, certificate: bytes) -> CertificateUser | None:
        return self._certificates.certificate_user(certificate)

    def set_trusted_cas(self, authorities: ClientCaBundle) -> None:
        """Replace the CAs that client certificates are verified with, also for open connections."""
        self._certificates.set_trusted_cas(authorities)

    def set_static_tokens(self, static: Mapping[bytes, User]) -> None:
        """Replace the users of the static token file."""
        self._static = dict(static)

    async def review_token(
        self, token: str, audiences: Sequence[str]
    ) -> tuple[User, tuple[str, ...]]:
        """Answer a TokenReview: return the token's user and the `audiences` it is valid for.

        Args:
            token: A bearer token.
            audiences: The token must be for one of them; by default this cluster's API servers.

        Raises:
            UnauthorizedError: the token is invalid, or for other audiences.
        """
        wanted = tuple(audiences or self._audiences)
        if (
            _JWT.fullmatch(token)
            and _token_digest(token) not in self._static
            and not self._find_oidc_verifier(token)
        ):
            who = self._verify_account_token(token, self._clock.now(), wanted)
            await self._check_bound_objects_exist(who, token)
            return _service_account_user(who), tuple(a for a in wanted if a in who.audiences)
        # Other tokens are valid for the API servers only.
        ours = tuple(a for a in wanted if a in self._audiences)
        if wanted and not ours:
            raise UnauthorizedError(_INVALID)
        return await self._authenticate_token(token), ours

    async def _authenticate_token(self, token: str) -> User:
        digest = _token_digest(token)
        user = self._static.get(digest)
        if user is not None:
            return user
        if found := _BOOTSTRAP_TOKEN.fullmatch(token):
            return await self._authenticate_bootstrap_token(found[1], found[2])
        if (provider := self._find_oidc_verifier(token)) is None:
            return await self._authenticate_service_account(token, digest)
        try:
            return await provider.authenticate(token)
        except InvalidTokenError as error:
            raise _invalid_token_error(str(error)) from error

    def _find_oidc_verifier(self, token: str) -> OidcVerifier | None:
        """Return the OpenID Connect verifier if the token's `iss` names its issuer, else None."""
        oidc = self._oidc
        return oidc if oidc is not None and unverified_issuer(token) == oidc.config.issuer else None

    # -- ServiceAccounts --------------------------------------------------------------------

    async def _authenticate_service_account(self, token: str, digest: bytes) -> User:
        now = self._clock.now()
        known = self._accounts.get(digest)
        if known is None or now >= known[0].expires_s:
            self._accounts.evict(digest)
            who = self._verify_account_token(token, now, ())
            known = who, _service_account_user(who)
            self._accounts.put(digest, known)
        await self._check_bound_objects_exist(known[0], token)
        return known[1]

    def _verify_account_token(
        self, token: str, now: float, audiences: Sequence[str]
    ) -> TokenIdentity:
        if self._issuer is None or not _JWT.fullmatch(token):
            raise UnauthorizedError(_INVALID)
        try:
            return self._issuer.verify(token, now=now, audiences=audiences)
        except InvalidTokenError as error:
            raise _invalid_token_error(str(error)) from error

    async def _check_bound_objects_exist(self, who: TokenIdentity, token: str) -> None:
        """Raise `UnauthorizedError` if a token's ServiceAccount or bound object was deleted."""
        row = BUILT_IN[kinds.SERVICE_ACCOUNT]
        account = await self._lookup.find(row, who.namespace, who.name)
        if account is None:
            raise _invalid_token_error(f'serviceaccounts "{who.name}" not found')
        if (uid := account.index.metadata.uid) != who.uid:
            raise _invalid_token_error(
                f"service account UID ({uid}) does not match claim ({who.uid})"
            )
        if self._is_past_deletion_grace(account) or (
            who.secret and not await self._is_token_in_secret(who, token)
        ):
            raise _invalid_token_error(_INVALIDATED)
        if who.namespace == fence.USERS and has_access_ended(account, self._clock.now()):
            raise _invalid_token_error(f"the access of user {who.name} has expired")
        if who.bound is None:
            return
        kind = _BOUND[who.bound.kind]
        namespace = who.namespace if kind.namespaced else ""
        bound = await self._lookup.find(BUILT_IN[kind], namespace, who.bound.name)
        if bound is None or self._is_past_deletion_grace(bound):
            raise _invalid_token_error(_INVALIDATED)
        if (uid := bound.index.metadata.uid) != who.bound.uid:
            what = f"{kind.kind.lower()} UID ({uid}) does not match service account"
            raise _invalid_token_error(f"{what} {kind.kind.lower()} ref claim ({who.bound.uid})")

    def _is_past_deletion_grace(self, entry: CacheEntry) -> bool:
        deleted = entry.index.metadata.deletion_timestamp
        return deleted is not None and self._clock.now() > parse_time(deleted) + _DELETED_S

    async def _is_token_in_secret(self, who: TokenIdentity, token: str) -> bool:
        encoded = base64.b64encode(token.encode()).decode()
        for fresh in (False, True):  # the cache may still have the Secret without its token
            row = BUILT_IN[kinds.SECRET]
            found = await self._lookup.find(row, who.namespace, who.secret, fresh=fresh)
            if found is None or found.index.metadata.deletion_timestamp:
                return False
            held = orjson.loads(found.object).get("data", {}).get("token", "")
            if hmac.compare_digest(held, encoded):
                return True
        return False

    # -- bootstrap --------------------------------------------------------------------------

    async def _authenticate_bootstrap_token(self, token_id: str, secret: str) -> User:
        """Return the user of a bootstrap token, or raise `UnauthorizedError`.

        The token is checked against the Secret `bootstrap-token-<token_id>` in kube-system.
        """
        row = BUILT_IN[kinds.SECRET]
        found = await self._lookup.find(row, "kube-system", f"bootstrap-token-{token_id}")
        data = _bootstrap_data(orjson.loads(found.object)) if found is not None else {}
        expected = data.get("token-secret", "")
        if not expected or not hmac.compare_digest(expected, secret):
            raise UnauthorizedError(_INVALID)
        if data.get("token-id") != token_id:
            raise UnauthorizedError(_INVALID)
        if data.get("usage-bootstrap-authentication") != "true":
            raise UnauthorizedError("this bootstrap token may not be used to authenticate")
        if data.get("expiration") and self._clock.now() >= _parse_expiration(data["expiration"]):
            raise UnauthorizedError("the bootstrap token has expired")
        extra = [g for g in data.get("auth-extra-groups", "").split(",") if g]
        if not all(map(_BOOTSTRAP_GROUP.fullmatch, extra)):
            raise UnauthorizedError(f"a bootstrap token's groups must begin with {BOOTSTRAPPERS}:")
        groups = (BOOTSTRAPPERS, *extra, AUTHENTICATED)
        return User(f"system:bootstrap:{token_id}", groups)


def has_access_ended(account: CacheEntry, now: float) -> bool:
    """Tell whether the time of a user from `wherry user add` is up."""
    end = fence.access_end(orjson.loads(account.object)["metadata"].get("annotations", {}))
    return end is not None and now >= end


def _service_account_user(who: TokenIdentity) -> User:
    """Return the user of a ServiceAccount token, with its pod and node as extra fields."""
    extra = {CREDENTIAL: [f"JTI={who.token_id}"]} if who.token_id else {}
    pod = who.bound if who.bound is not None and who.bound.kind == "Pod" else None
    for name, of in (("node", who.node), ("pod", pod)):
        if of is not None:
            extra[f"{_EXTRA}{name}-name"] = [of.name]
            extra |= {f"{_EXTRA}{name}-uid": [of.uid]} if of.uid else {}
    groups = (
        "system:serviceaccounts",
        f"system:serviceaccounts:{who.namespace}",
        AUTHENTICATED,
    )
    return User(f"system:serviceaccount:{who.namespace}:{who.name}", groups, who.uid, extra)


def _invalid_token_error(why: str) -> UnauthorizedError:
    """Return the 401 error for an invalid JWT, formatted as kube-apiserver formats it."""
    return UnauthorizedError(f"[{_INVALID}, {why}]")


def _bootstrap_data(secret: dict[str, Any]) -> dict[str, str]:
    """Return the decoded `data` of a bootstrap token's Secret.

    Return {} if the Secret has another type, is being deleted, or cannot be decoded.
    """
    if secret.get("type") != BOOTSTRAP_TYPE or secret["metadata"].get("deletionTimestamp"):
        return {}
    try:
        data = secret.get("data", {})
        return {k: base64.b64decode(v).decode("ascii") for k, v in data.items()}
    except (binascii.Error, UnicodeDecodeError):
        return {}


def _parse_expiration(text: str) -> float:
    """Parse a bootstrap token's `expiration` into Unix seconds; 0 (expired) if it is malformed."""
    try:
        return parse_time(text)
    except ValueError:
        return 0.0


def _token_digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
