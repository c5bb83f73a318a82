"""The plugins MutatingAdmissionWebhook and ValidatingAdmissionWebhook.

Source: kubernetes `apiserver/pkg/admission/plugin/webhook`.
"""

import asyncio
from collections.abc import Iterator
from itertools import chain
from random import Random

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import StatusError
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, DynamicPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.review import replace_object
from wherry.apiserver.admission.webhook.hook import (
    Webhook,
    WebhookCaller,
    WebhookInvocation,
    parse_webhooks,
)
from wherry.apiserver.bodies.patch import json_patch
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient
from wherry.kinds.catalogue import BUILT_IN


class _WebhookPlugin(DynamicPlugin):
    def __init__(self, outbound: OutboundClient, rng: Random) -> None:
        self._caller = WebhookCaller(outbound, rng)

    def _configured_webhooks(self, view: AdmissionView) -> Iterator[Webhook]:
        return chain.from_iterable(view.list_parsed(self.configured_by, parse_webhooks))


class MutatingAdmissionWebhook(_WebhookPlugin):
    """Calls the mutating webhooks one after the other, ordered by their configuration's name."""

    configured_by = BUILT_IN[kinds.MUTATING_WEBHOOK_CONFIGURATION]

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Call each matching webhook and apply its patch; later webhooks see earlier patches."""
        for index, hook in enumerate(self._configured_webhooks(view)):
            invocation = (
                await hook.match_request(attempt, view)
                if attempt.runs_in_this_round(hook.key)
                else None
            )
            if invocation is None:
                continue
            key = f"mutation.webhook.admission.k8s.io/round_{attempt.round}_index_{index}"
            response = await self._caller.call(invocation, attempt)
            mutated = False
            if response is None:
                attempt.request.add_audit_annotation(f"failed-open.{key}", hook.name)
            elif operations := response.patch_operations():
                mutated = await _apply_webhook_patch(operations, invocation, attempt, view)
            told = {"configuration": hook.configuration, "webhook": hook.name, "mutated": mutated}
            attempt.request.add_audit_annotation(key, orjson.dumps(told).decode())
            if hook.spec.get("reinvocationPolicy") == "IfNeeded":
                attempt.record_for_reinvocation(hook.key)


async def _apply_webhook_patch(
    operations: list[Object],
    invocation: WebhookInvocation,
    attempt: AdmissionAttempt,
    view: AdmissionView,
) -> bool:
    """Apply a webhook's JSON patch to the object, and tell whether the object changed.

    A patch that cannot be applied fails the request, whatever the `failurePolicy`.
    """
    webhook = f'admission webhook "{invocation.hook.name}"'
    if attempt.normalize is None:
        why = "attempted to modify the object, which is not supported for this operation"
        raise status_errors.internal_error(f"{webhook} {why}")
    try:
        patched = json_patch(invocation.asked["object"], operations)
    except StatusError as error:
        raise status_errors.internal_error(
            f"{webhook} returned a patch that does not apply"
        ) from error
    try:
        return await replace_object(attempt, patched, invocation.version, view)
    except StatusError as error:
        raise status_errors.internal_error(
            f"{webhook} returned an unusable object: {error}"
        ) from error


class ValidatingAdmissionWebhook(_WebhookPlugin):
    """Calls all matching validating webhooks concurrently.

    If several deny the request, the client gets the denial of the first webhook in configuration
    order.
    """

    configured_by = BUILT_IN[kinds.VALIDATING_WEBHOOK_CONFIGURATION]

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Call each matching webhook, and raise the first denial or failure."""
        matching = [
            found
            for hook in self._configured_webhooks(view)
            if (found := await hook.match_request(attempt, view))
        ]
        if not matching:
            return
        async with asyncio.TaskGroup() as tasks:
            calls = [
                tasks.create_task(self._call_webhook(*each, attempt))
                for each in enumerate(matching)
            ]
        for call in calls:
            if (error := call.result()) is not None:
                raise error

    async def _call_webhook(
        self, index: int, invocation: WebhookInvocation, attempt: AdmissionAttempt
    ) -> StatusError | None:
        try:
            if await self._caller.call(invocation, attempt) is None:
                key = f"failed-open.validating.webhook.admission.k8s.io/round_0_index_{index}"
                attempt.request.add_audit_annotation(key, invocation.hook.name)
        except StatusError as error:
            return error
        return None
