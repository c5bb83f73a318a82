"""ServiceAccount tokens: JSON web tokens signed with ES256, bound to a pod, node or Secret.

Claims as kube-apiserver's: iss, sub `system:serviceaccount:NAMESPACE:NAME`, aud, iat, nbf, exp,
jti, and `kubernetes.io` with namespace, serviceaccount{name, uid} and, where bound, pod{name, uid}
and its node{name, uid}. ES256 is half the size of RS256 and signs in a tenth of the time.
"""

import hashlib
import json
import math
from base64 import urlsafe_b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import jwt
import msgspec
import orjson
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)
from jwt.algorithms import ECAlgorithm

from wherry.api import secret_token
from wherry.api.errors import ConfigError
from wherry.apiserver.bodies.unicode import repair_json_unicode
from wherry.pki.bundle import split_pem_bundle

ALGORITHM = "ES256"
DEFAULT_ISSUER = "https://kubernetes.default.svc.cluster.local"
EXTENDED_S = 365 * 24 * 3600
"""How long a pod's own token is accepted; `warnafter` says when its holder should have read a newer one."""
_LEEWAY_S = 10
"""Masters' clocks may differ by this much."""


@dataclass(frozen=True, slots=True)
class TokenConfig:
    """The signing keys, issuer and audiences of ServiceAccount tokens.

    `signing_key` holds EC P-256 private keys in PEM. If it is None, no tokens are issued or
    accepted.
    """

    signing_key: bytes | None = field(default=None, repr=False)
    issuer: str = DEFAULT_ISSUER
    audiences: tuple[str, ...] = (DEFAULT_ISSUER,)


@dataclass(frozen=True, slots=True)
class BoundObject:
    """A pod, Secret or Node whose deletion invalidates a token."""

    kind: str
    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class TokenIdentity:
    """The ServiceAccount, audiences, expiry and bound objects that a verified token names."""

    namespace: str
    name: str
    uid: str
    token_id: str
    audiences: tuple[str, ...]
    expires_s: float
    bound: BoundObject | None = None
    node: BoundObject | None = None
    """The node of the pod that it is bound to; without a uid if that was unknown."""
    secret: str = ""
    """The Secret that must hold this very token (`wherry.api.secret_token`)."""


class InvalidTokenError(Exception):
    """A token has another issuer, was tampered with, or has expired; the message is safe to log."""


class TokenIssuer:
    """Signs and verifies ServiceAccount tokens.

    The first key in `TokenConfig.signing_key` signs; every key in it verifies.
    """

    def __init__(self, config: TokenConfig) -> None:
        if config.signing_key is None:
            raise ConfigError("no key to sign ServiceAccount tokens with")
        pems = [pem for pem in split_pem_bundle(config.signing_key) if b"PRIVATE KEY-----" in pem]
        keys = [_load_private_key(pem) for pem in pems or [config.signing_key]]
        self._config = config
        self._private = keys[0]
        self._public = {_key_id(key.public_key()): key.public_key() for key in keys}
        self._key_id = next(iter(self._public))

    def issue(
        self,
        namespace: str,
        name: str,
        uid: str,
        *,
        now: float,
        lifetime_s: int,
        token_id: str,
        audiences: Sequence[str] = (),
        bound: BoundObject | None = None,
        node: BoundObject | None = None,
        warn_after_s: int | None = None,
    ) -> str:
        """Return a signed token for a ServiceAccount.

        Args:
            namespace: The namespace of the ServiceAccount.
            name: The name of the ServiceAccount.
            uid: The uid of the ServiceAccount.
            now: The time of issue, in Unix seconds.
            lifetime_s: How long the token is accepted.
            token_id: The `jti` claim, which identifies the token in logs.
            audiences: The recipients of the token; by default this cluster's API servers.
            bound: An object whose deletion also invalidates the token.
            node: The node of the pod that the token is bound to.
            warn_after_s: The age at which the holder should have replaced the token (`warnafter`).
        """
        about: dict[str, Any] = {
            "namespace": namespace,
            "serviceaccount": {"name": name, "uid": uid},
        }
        for of in (bound, node):
            if of is not None:
                about[of.kind.lower()] = {"name": of.name, **({"uid": of.uid} if of.uid else {})}
        if warn_after_s is not None:
            about["warnafter"] = int(now) + warn_after_s
        claims = {
            "aud": list(audiences or self._config.audiences),
            "exp": int(now) + lifetime_s,
            "iat": int(now),
            "iss": self._config.issuer,
            "jti": token_id,
            "kubernetes.io": about,
            "nbf": int(now),
            "sub": f"system:serviceaccount:{namespace}:{name}",
        }
        return jwt.encode(claims, self._private, algorithm=ALGORITHM, headers={"kid": self._key_id})

    @property
    def issuer_url(self) -> str:
        """Return the issuer (`iss`), the URL under which OIDC discovery is expected."""
        return self._config.issuer

    def openid_configuration(self, address: str) -> dict[str, Any]:
        """Return `/.well-known/openid-configuration`; `address` is the API server's `host:port`."""
        return {
            "issuer": self._config.issuer,
            "jwks_uri": f"https://{address}/openid/v1/jwks",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [ALGORITHM],
        }

    def json_web_key_set(self) -> dict[str, Any]:
        """Return the JSON Web Key Set with the public keys that verify ServiceAccount tokens."""
        jwks = {kid: ECAlgorithm.to_jwk(key, as_dict=True) for kid, key in self._public.items()}
        return {"keys": [{"use": "sig", "kid": k, "alg": ALGORITHM, **j} for k, j in jwks.items()]}

    def verify(self, token: str, *, now: float, audiences: Sequence[str] = ()) -> TokenIdentity:
        """Verify a ServiceAccount token, and return the identity in its claims.

        Raises:
            InvalidTokenError: the signature, the issuer, the audience or the time is wrong.
        """
        try:
            in_secret = unverified_issuer(token) == secret_token.ISSUER != self._config.issuer
            key = self._verification_key(token)
            who = (
                self._verify_secret_token(token, key)
                if in_secret
                else self._verify_bound_token(token, key, now)
            )
        except (jwt.InvalidTokenError, msgspec.DecodeError) as error:
            raise InvalidTokenError(str(error)) from error
        wanted = audiences or self._config.audiences
        if not set(wanted) & set(who.audiences):
            made, asked = format_go_strings(who.audiences), format_go_strings(wanted)
            why = f"token audiences {made} is invalid for the target audiences {asked}"
            raise InvalidTokenError(why)
        return who

    def _verification_key(self, token: str) -> ec.EllipticCurvePublicKey:
        """Return the public key that verifies the token's signature, or else the last key.

        The keys are tried in turn, because a token stored in a Secret has no `kid` header.
        """
        *others, last = self._public.values()
        for key in others:
            with suppress(jwt.InvalidSignatureError):
                jwt.api_jws.decode(token, key, [ALGORITHM])
                return key
        return last

    def _verify_secret_token(self, token: str, key: ec.EllipticCurvePublicKey) -> TokenIdentity:
        payload = jwt.api_jws.decode(token, key, [ALGORITHM])
        claims = msgspec.json.decode(payload, type=secret_token.SecretClaims)
        return TokenIdentity(
            claims.namespace,
            claims.account,
            claims.account_uid,
            token_id="",
            audiences=self._config.audiences,
            expires_s=math.inf,
            secret=claims.secret,
        )

    def _verify_bound_token(
        self, token: str, key: ec.EllipticCurvePublicKey, now: float
    ) -> TokenIdentity:
        claims = jwt.decode(
            token,
            key,
            algorithms=[ALGORITHM],
            issuer=self._config.issuer,
            # Times are checked below against the clock that we were given.
            options={
                "verify_exp": False,
                "verify_nbf": False,
                "verify_iat": False,
                "verify_aud": False,
                "require": ["exp", "iss", "sub", "aud"],
            },
        )
        if now >= claims["exp"]:
            raise InvalidTokenError("service account token has expired")
        if now + _LEEWAY_S < claims.get("nbf", 0):
            raise InvalidTokenError("service account token is not valid yet")
        return _identity_from_claims(claims)


def _load_private_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        key = load_pem_private_key(pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ConfigError(
            "the key for ServiceAccount tokens is not an unencrypted private key in PEM"
        ) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != "secp256r1":
        raise ConfigError("the key for ServiceAccount tokens must be an EC P-256 key")
    return key


def _key_id(key: ec.EllipticCurvePublicKey) -> str:
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()[:32]


def unverified_issuer(token: str) -> str:
    """Return the unverified issuer of a JSON web token; "" if the token cannot be read."""
    try:
        issuer = orjson.loads(repair_json_unicode(urlsafe_b64decode(token.split(".")[1] + "==")))[
            "iss"
        ]
    except (ValueError, LookupError, TypeError):
        return ""
    return issuer if isinstance(issuer, str) else ""


def format_go_strings(texts: Sequence[str]) -> str:
    """Format strings as Go's `%q` formats a slice: `["a" "b"]`."""
    return f"[{' '.join(json.dumps(text) for text in texts)}]"


def _identity_from_claims(claims: dict[str, Any]) -> TokenIdentity:
    about: Any = claims.get("kubernetes.io")
    try:
        account = about["serviceaccount"]
        named = [_bound_object(kind, about) for kind in ("Pod", "Secret", "Node")]
        found = [of for of in named if of is not None]
        bound = found[0] if found else None
        return TokenIdentity(
            about["namespace"],
            account["name"],
            account["uid"],
            claims.get("jti", ""),
            tuple([claims["aud"]] if isinstance(claims["aud"], str) else claims["aud"]),
            float(claims["exp"]),
            bound,
            named[2] if bound is not None and bound.kind == "Pod" else None,
        )
    except (TypeError, KeyError) as error:
        raise InvalidTokenError("the token is not for a ServiceAccount") from error


def _bound_object(kind: str, about: Any) -> BoundObject | None:
    of = about.get(kind.lower())
    return None if of is None else BoundObject(kind, of["name"], of.get("uid", ""))
