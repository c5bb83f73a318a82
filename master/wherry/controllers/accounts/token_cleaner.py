"""Deletes bootstrap tokens that have expired (`tokencleaner`). Pure.

The Secret of a master's join token also holds the masters' shared secrets, encrypted, so these are
deleted with it. Source: kubernetes `pkg/controller/bootstrap/tokencleaner.go`.
"""

import base64
import binascii
from typing import Final

from wherry.api.kinds import SECRET
from wherry.api.times import parse_time
from wherry.control.framework import (
    NOTHING,
    Environment,
    Index,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import delete
from wherry.controllers.views import Secret

TOKEN: Final = "bootstrap.kubernetes.io/token"  # noqa: S105  # a type
NAMESPACE: Final = "kube-system"


def token_expiry_s(secret: Secret) -> float | None:
    """Return when the bootstrap token in `secret` expires, in epoch seconds.

    Return None if the Secret is not a bootstrap token or has no valid `expiration`.
    """
    if secret.type != TOKEN or secret.metadata.namespace != NAMESPACE:
        return None
    try:
        return parse_time(base64.b64decode(secret.data.expiration or "").decode())
    except (binascii.Error, ValueError):
        return None


class TokenCleaner:
    """Deletes the Secrets of bootstrap tokens that have expired."""

    name = "token-cleaner-controller"
    indices: tuple[Index, ...] = ()
    sources = (Source(SECRET, own_key),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Delete the Secret `key` if its bootstrap token has expired, else requeue it."""
        secret: Secret | None = env.caches[SECRET].get(key)
        until_s = None if secret is None else token_expiry_s(secret)
        if secret is None or until_s is None:
            return NOTHING
        if until_s > env.now:
            return Result(again_s=until_s - env.now)
        return Result([delete(SECRET, secret.metadata)])  # somebody may have given it more time
