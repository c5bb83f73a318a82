"""Matches one admission webhook against a request, and calls the webhook.

The registry may need several attempts for one write, and a webhook must not notice the retries:

* The first attempt builds on a cached object. A webhook is never sent that possibly stale object:
  `_StaleObjectError` makes the registry read the store first.
* A response is cached for the request, so the same AdmissionRequest is not sent twice. The webhook
  is called again only if another client has changed the object.
"""

import asyncio
import logging
import math
from dataclasses import dataclass
from random import Random
from typing import Final

import orjson

from wherry.api import Object
from wherry.api.errors import BadRequestError, ConflictError, UnavailableError
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.expressions import match_conditions
from wherry.apiserver.admission.matching import RequestMatcher
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.review import admission_request
from wherry.apiserver.admission.webhook.response import (
    GROUP,
    AdmissionResponse,
    DeniedError,
    read_response,
)
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.resource import Resource
from wherry.system.name import new_uid

log = logging.getLogger(__name__)
_VERSIONS: Final = ("v1", "v1beta1")
_QUIET_S: Final = 600.0
"""After a failure of a webhook was logged, further ones are only counted for so long."""


class _StaleObjectError(ConflictError):
    """The old object from the cache was stale; the write is repeated with a fresh one."""


class Webhook:
    """One entry of `webhooks` in a Mutating- or ValidatingWebhookConfiguration.

    An old release may have stored the entry without defaults.
    """

    def __init__(self, configuration: Object, spec: Object) -> None:
        self.configuration: str = configuration["metadata"]["name"]
        self.mutating: bool = configuration["kind"] == "MutatingWebhookConfiguration"
        self.name: str = spec.get("name", "")
        self.spec = spec
        self.key = (self.mutating, self.configuration, orjson.dumps(spec))
        self.fails_open: bool = spec.get("failurePolicy") == "Ignore"
        self._matcher = RequestMatcher(spec, spec.get("rules", ()))
        self._logged_s = -math.inf
        self._unlogged = 0

    def log_failure(self, why: str, now_s: float) -> None:
        """Log a failed webhook call; within ten minutes of the last log line, only count it."""
        if now_s - self._logged_s < _QUIET_S:
            self._unlogged += 1
            return
        log.warning(
            "failing %s: %r; repair the webhook or delete its configuration %r",
            *("open" if self.fails_open else "closed", why, self.configuration),
            extra={"suppressed": self._unlogged},
        )
        self._logged_s = now_s
        self._unlogged = 0

    async def match_request(
        self, attempt: AdmissionAttempt, view: AdmissionView
    ) -> "WebhookInvocation | None":
        """Return the invocation of the webhook, None if the request does not match.

        Raises:
            StatusError: a match condition failed, or the webhook cannot take a dry run.
        """
        version = await self._matcher.match(attempt, view)
        if version is None:
            return None
        asked = await admission_request(attempt, version, view)
        conditions = self.spec.get("matchConditions")
        try:
            if conditions and not match_conditions(conditions, asked, attempt, view):
                return None
        except ExpressionError as error:
            if self.fails_open:
                return None
            raise attempt.forbidden_error(str(error)) from error
        if attempt.request.dry_run and self.spec.get("sideEffects") not in ("None", "NoneOnDryRun"):
            raise BadRequestError(f'admission webhook "{self.name}" does not support dry run')
        if attempt.old is not None and not attempt.fresh:
            raise _StaleObjectError(status_errors.MODIFIED)
        return WebhookInvocation(self, version, asked)


@dataclass(frozen=True, slots=True)
class WebhookInvocation:
    """A webhook, the version in which it matched, and the AdmissionRequest in that version."""

    hook: Webhook
    version: Resource
    asked: Object


def parse_webhooks(configuration: Object) -> list[Webhook]:
    """Return the webhooks of a configuration, in their order."""
    return [Webhook(configuration, spec) for spec in configuration.get("webhooks", ())]


class WebhookCaller:
    """Calls webhooks; `rng` makes the uids of the requests."""

    def __init__(self, outbound: OutboundClient, rng: Random) -> None:
        self._outbound = outbound
        self._rng = rng

    async def call(
        self, invocation: WebhookInvocation, attempt: AdmissionAttempt
    ) -> AdmissionResponse | None:
        """Call a webhook and return its allowing response; None for an ignored failure.

        A failed call is ignored if the webhook's `failurePolicy` is Ignore.

        Raises:
            DeniedError: the webhook refuses the request.
            InternalError: the call failed, and its `failurePolicy` is Fail.
        """
        hook = invocation.hook
        question = (hook.key, orjson.dumps(invocation.asked))
        if question not in attempt.memory:
            try:
                attempt.memory[question] = await self._send_review(hook, invocation.asked)
            except UnavailableError as error:
                why = f'failed calling webhook "{hook.name}": {error}'
                hook.log_failure(why, asyncio.get_running_loop().time())
                if not hook.fails_open:
                    raise status_errors.internal_error(why) from error
                attempt.memory[question] = None
        response: AdmissionResponse | None = attempt.memory[question]
        if response is not None:
            for key, value in (response.audit_annotations or {}).items():
                attempt.request.add_audit_annotation(f"{hook.name}/{key}", value or "")
            for warning in response.bounded_warnings():
                attempt.request.add_advisory_warning(warning)
            if not response.allowed:
                raise DeniedError(hook.name, response)
        return response

    async def _send_review(self, hook: Webhook, admission_request: Object) -> AdmissionResponse:
        known = [v for v in hook.spec.get("admissionReviewVersions", ()) if v in _VERSIONS]
        if not known:
            raise UnavailableError("webhook does not accept known AdmissionReview versions")
        uid = new_uid(self._rng)
        review = {
            "kind": "AdmissionReview",
            "apiVersion": f"{GROUP}/{known[0]}",
            "request": {"uid": uid, **admission_request},
        }
        config = hook.spec.get("clientConfig", {})
        timeout_s = hook.spec.get("timeoutSeconds", 10)
        try:
            body = await self._outbound.post_to_webhook(
                config, orjson.dumps(review), timeout_s=timeout_s
            )
        except UnavailableError as error:
            raise UnavailableError(f"failed to call webhook: {error}") from error
        return read_response(body, uid, known[0], mutating=hook.mutating)
