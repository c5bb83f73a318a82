"""EventRateLimit: token buckets that bound how fast Events are written through this process.

Source: kubernetes `plugin/pkg/admission/eventratelimit`.
"""

import hashlib
from collections import OrderedDict
from typing import Annotated, Final, Literal

import msgspec

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, TooManyRequestsError
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.process.config_file import convert

_CACHE_SIZE: Final = 4096
_SOURCE_AND_OBJECT: Final = {
    "source": ("component", "host"),
    "involvedObject": ("kind", "namespace", "name", "uid", "apiVersion"),
}


class _RateLimit(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    type: Literal["Server", "Namespace", "User", "SourceAndObject"]
    qps: Annotated[int, msgspec.Meta(gt=0)]
    burst: Annotated[int, msgspec.Meta(gt=0)]
    cache_size: Annotated[int, msgspec.Meta(ge=0)] = 0


class _RateLimitConfiguration(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    api_version: Literal["eventratelimit.admission.k8s.io/v1alpha1"]
    kind: Literal["Configuration"]
    limits: Annotated[list[_RateLimit], msgspec.Meta(min_length=1)]


class _TokenBuckets:
    """The token buckets of one EventRateLimit limit, in an LRU cache of `cacheSize` entries."""

    def __init__(self, limit: _RateLimit) -> None:
        self._limit = limit
        self._levels: OrderedDict[bytes, tuple[float, float]] = OrderedDict()

    def take_token(self, attempt: AdmissionAttempt, now: float) -> str:
        """Take a token from the request's bucket; return "", or a message if it is empty."""
        limit = self._limit
        key = self._bucket_key(attempt)
        digest = hashlib.sha256(key.encode()).digest()  # an Event's fields may be megabytes long
        tokens, counted_at = self._levels.pop(digest, (limit.burst, now))
        tokens = min(limit.burst, tokens + (now - counted_at) * limit.qps)
        self._levels[digest] = (tokens - 1 if tokens >= 1 else tokens, now)
        if len(self._levels) > (limit.cache_size or _CACHE_SIZE):
            self._levels.popitem(last=False)
        return "" if tokens >= 1 else f"limit reached on type {limit.type} for key {key}"

    def _bucket_key(self, attempt: AdmissionAttempt) -> str:
        match self._limit.type:
            case "Server":
                return ""
            case "Namespace":
                return attempt.request.namespace
            case "User":
                return attempt.user.name
            case "SourceAndObject":
                return "".join(
                    attempt.object.get(part, {}).get(name, "")
                    for part, names in _SOURCE_AND_OBJECT.items()
                    for name in names
                )


class EventRateLimit(AdmissionPlugin):
    """Rate-limits writes of Events.

    Raises `ConfigError` if the configuration is missing or wrong.
    """

    def __init__(self, configuration: Object | None, clock: Clock) -> None:
        if configuration is None:
            raise ConfigError("EventRateLimit needs its limits in --admission-control-config-file")
        try:
            limits = convert(configuration, _RateLimitConfiguration).limits
        except ValueError as error:
            raise ConfigError(f"the configuration of EventRateLimit: {error}") from error
        self._buckets = [_TokenBuckets(limit) for limit in limits]
        self._clock = clock

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to writes of Events."""
        return kind == kinds.EVENT and operation is not AdmissionOperation.DELETE

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Take a token for each limit, or raise a 429; a retried write is charged only once."""
        if attempt.request.dry_run:
            return
        if self not in attempt.memory:
            now = self._clock.monotonic()
            attempt.memory[self] = [
                why for b in self._buckets if (why := b.take_token(attempt, now))
            ]
        if reached := attempt.memory[self]:
            raise TooManyRequestsError(f"Too many requests: {', '.join(reached)}")
