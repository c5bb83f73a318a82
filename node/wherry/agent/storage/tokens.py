"""ServiceAccount tokens for pods, by TokenRequest, renewed when 80 % of their life is over.

A token's age is measured on two clocks. The monotonic one holds on a node whose date is wrong. The
date notices a suspended machine, and a clock that was set: a token from the future is not valid
yet.
"""

from dataclasses import dataclass
from typing import Final

import orjson

from wherry.agent.spec.views import Pod
from wherry.agent.spec.volume_views import TokenProjection
from wherry.api.clock import Clock
from wherry.api.kinds import SERVICE_ACCOUNT
from wherry.api.times import parse_time
from wherry.client.api import Api

RENEW_AT: Final = 0.8
MAX_AGE_S: Final = 86_400.0


@dataclass(frozen=True, slots=True)
class _CachedToken:
    status: dict[str, str]
    asked_at: tuple[float, float]
    renew_after_s: float


class TokenSource:
    """Requests ServiceAccount tokens for pods by TokenRequest, and caches them in memory."""

    def __init__(self, api: Api, clock: Clock) -> None:
        self._api = api
        self._clock = clock
        self._tokens: dict[tuple[str, str, int], _CachedToken] = {}

    async def token(self, pod: Pod, wanted: TokenProjection) -> str:
        """Return a ServiceAccount token bound to `pod`, cached until 80 % of its life is over."""
        return (await self.token_request_status(pod, wanted))["token"]

    async def token_request_status(self, pod: Pod, wanted: TokenProjection) -> dict[str, str]:
        """Return the status of a TokenRequest: `token` and `expirationTimestamp`.

        Raises:
            StatusError: the API server refused.
            UnavailableError: no API server answers.
        """
        key = (pod.metadata.uid, wanted.audience, wanted.expiration_seconds)
        known = self._tokens.get(key)
        now = self._clock.now(), self._clock.monotonic()
        if known is not None and all(
            0 <= at - then < known.renew_after_s
            for at, then in zip(now, known.asked_at, strict=True)
        ):
            return known.status
        account = pod.spec.service_account_name or "default"
        bound = {
            "apiVersion": "v1",
            "kind": "Pod",
            "name": pod.metadata.name,
            "uid": pod.metadata.uid,
        }
        request = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {
                "audiences": [wanted.audience] if wanted.audience else [],
                "expirationSeconds": wanted.expiration_seconds,
                "boundObjectRef": bound,
            },
        }
        raw = await self._api.create(
            SERVICE_ACCOUNT,
            orjson.dumps(request),
            pod.metadata.namespace,
            name=account,
            subresource="token",
        )
        status = orjson.loads(raw)["status"]
        expires_at = parse_time(status["expirationTimestamp"])
        life_s = min(expires_at - now[0], wanted.expiration_seconds)
        fresh = _CachedToken(status, now, min(life_s * RENEW_AT, MAX_AGE_S))
        self._tokens[key] = fresh
        return fresh.status

    def forget(self, uid: str) -> None:
        """Drop a pod's tokens."""
        for key in [k for k in self._tokens if k[0] == uid]:
            del self._tokens[key]
