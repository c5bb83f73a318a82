"""Decodes and validates the AdmissionReview that a webhook responds with. Pure."""

import json
from base64 import b64decode
from typing import Any, Final

import msgspec

from wherry.api.errors import Cause, StatusError, UnavailableError
from wherry.apiserver.bodies.unicode import repair_json_unicode
from wherry.kinds.schema import scalar

GROUP: Final = "admission.k8s.io"
_MAX_WARNED: Final = 4096
_CUT_WARNING: Final = 256


class _StatusCause(msgspec.Struct):
    reason: str | None = None
    message: str | None = None
    field: str | None = None


class _StatusDetails(msgspec.Struct, rename="camel"):
    name: str | None = None
    group: str | None = None
    kind: str | None = None
    causes: list[_StatusCause | None] | None = None
    retry_after_seconds: int | None = None


class _Status(msgspec.Struct):
    code: int | None = None
    reason: str | None = None
    message: str | None = None
    details: _StatusDetails | None = None


class AdmissionResponse(msgspec.Struct, rename="camel"):
    """An AdmissionResponse. Every field and item may be null, as Go's decoder allows."""

    uid: str | None = None
    allowed: bool | None = None
    status: _Status | None = None
    patch: str | list[int | None] | None = None
    patch_type: str | None = None
    audit_annotations: dict[str, str | None] | None = None
    warnings: list[str | None] | None = None

    def patch_operations(self) -> list[dict[str, Any]]:
        """Return the operations of the response's JSON patch, [] if there is no patch.

        As in Go, `patch` may be base64 with line breaks, or a list of byte values.
        """
        sent = self.patch or ""
        raw = (
            b64decode(scalar.normalize_base64(sent))
            if isinstance(sent, str)
            else bytes(n or 0 for n in sent)
        )
        return (
            msgspec.json.decode(repair_json_unicode(raw) or b"[]", type=list[dict[str, Any]] | None)
            or []
        )

    def bounded_warnings(self) -> list[str]:
        """Return the webhook's warnings, truncated to a size that clients accept in headers."""
        warnings = [text for text in self.warnings or () if text]
        if sum(map(len, warnings)) <= _MAX_WARNED:
            return warnings
        return [text[:_CUT_WARNING] for text in warnings[: _MAX_WARNED // _CUT_WARNING]]


class _AdmissionReview(msgspec.Struct, rename="camel"):
    api_version: str | None = None
    kind: str | None = None
    response: AdmissionResponse | None = None


class DeniedError(StatusError):
    """An admission webhook's denial, with the status code and reason from its response.

    It is never a `NotFoundError` or `AlreadyExistsError`, on which the registry would act.
    """

    def __init__(self, webhook: str, response: AdmissionResponse) -> None:
        status = response.status or _Status()
        details = status.details or _StatusDetails()
        why = status.message or status.reason
        code = status.code or 0
        causes = [each or _StatusCause() for each in details.causes or ()]
        denied = f'admission webhook "{webhook}" denied the request'
        super().__init__(
            f"{denied}: {why}" if why else f"{denied} without explanation",
            name=details.name or "",
            kind=details.kind or "",
            group=details.group or "",
            causes=[Cause(c.reason or "", c.message or "", c.field or "") for c in causes],
            retry_after_s=min(max(details.retry_after_seconds or 0, 0), 2**31 - 1),
        )
        vars(self).update(code=code if 400 <= code < 600 else 400, reason=status.reason or "")


def read_response(body: bytes, uid: str, version: str, *, mutating: bool) -> AdmissionResponse:
    """Decode a webhook's response `body` to the AdmissionRequest with the uid `uid`.

    `version` is the AdmissionReview version that was sent, v1 or v1beta1.

    Raises:
        UnavailableError: the response is invalid; the webhook's `failurePolicy` then applies.
    """
    try:
        if body.count(b'"response"') > 1:
            body = msgspec.json.encode(json.loads(body, object_pairs_hook=_merge_repeated_keys))
        review = msgspec.json.decode(body, type=_AdmissionReview)
        response = review.response
        if response is not None and response.allowed and mutating:
            response.patch_operations()
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise _invalid_response_error(str(error)) from error
    if response is None:
        raise _invalid_response_error("webhook response was absent")
    if version != "v1":  # v1beta1 never required more
        return response
    if response.uid != uid:
        raise _invalid_response_error(f'expected response.uid="{uid}", got "{response.uid or ""}"')
    if (review.api_version, review.kind) != (f"{GROUP}/v1", "AdmissionReview"):
        got = f"{review.api_version or '/'}, Kind={review.kind or ''}"
        raise _invalid_response_error(
            f"expected webhook response of {GROUP}/v1, Kind=AdmissionReview, got {got}"
        )
    _check_patch(response, mutating=mutating)
    return response


def _merge_repeated_keys(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object as Go fills a struct: a repeated object adds to the earlier one."""
    merged: dict[str, Any] = {}
    for key, value in members:
        if isinstance(value, dict) and isinstance(merged.get(key), dict):
            merged[key].update(value)
        else:
            merged[key] = value
    return merged


def _check_patch(response: AdmissionResponse, *, mutating: bool) -> None:
    typed = response.patch_type is not None
    given, missing = ("patch", "patchType") if response.patch else ("patchType", "patch")
    if not mutating and (response.patch or typed):
        raise _invalid_response_error(f"validating webhook may not return response.{given}")
    if bool(response.patch) != typed:
        raise _invalid_response_error(
            f"webhook returned response.{given} but not response.{missing}"
        )
    if typed and response.allowed and response.patch_type != "JSONPatch":
        raise _invalid_response_error(f'unsupported patch type "{response.patch_type}"')


def _invalid_response_error(why: str) -> UnavailableError:
    return UnavailableError(f"received invalid webhook response: {why}")
