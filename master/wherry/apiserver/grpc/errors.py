"""Turns an API error into a gRPC status code, a `google.rpc.Status` and a Kubernetes Status.

All three travel in the trailing metadata. Clients with default options accept 8 KiB of it, refuse
more at random, and then report RESOURCE_EXHAUSTED instead of the error. So a large error loses the
end of its message and its last causes.
"""

import copy
from typing import Any, Final, NoReturn
from urllib.parse import quote

import grpc
import orjson
from google.rpc import error_details_pb2, status_pb2

from wherry.api.errors import AlreadyExistsError, Cause, StatusError
from wherry.client.grpc_failure import LARGE_ERRORS, STATUS_KEY

_CODES: Final = {
    400: grpc.StatusCode.INVALID_ARGUMENT,
    401: grpc.StatusCode.UNAUTHENTICATED,
    403: grpc.StatusCode.PERMISSION_DENIED,
    404: grpc.StatusCode.NOT_FOUND,
    405: grpc.StatusCode.UNIMPLEMENTED,
    406: grpc.StatusCode.INVALID_ARGUMENT,
    409: grpc.StatusCode.ABORTED,
    410: grpc.StatusCode.OUT_OF_RANGE,
    413: grpc.StatusCode.RESOURCE_EXHAUSTED,
    415: grpc.StatusCode.INVALID_ARGUMENT,
    422: grpc.StatusCode.INVALID_ARGUMENT,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
    501: grpc.StatusCode.UNIMPLEMENTED,
    502: grpc.StatusCode.UNAVAILABLE,
    503: grpc.StatusCode.UNAVAILABLE,
    504: grpc.StatusCode.DEADLINE_EXCEEDED,
    507: grpc.StatusCode.RESOURCE_EXHAUSTED,
}
_DETAILS_KEY: Final = "grpc-status-details-bin"
_TRAILER_BYTES: Final = 7 * 1024
_LARGE_STATUS_BYTES: Final = 32 * 1024
_SIZES: Final = ((1024, 32), (1024, 8), (512, 8), (512, 4), (256, 2), (128, 1), (32, 0))
"""The characters of each text and the number of causes that are tried, until the error fits."""


async def abort_call(context: Any, error: StatusError) -> NoReturn:
    """End a gRPC call with an API error."""
    code = _CODES.get(error.code, grpc.StatusCode.INTERNAL)
    if isinstance(error, AlreadyExistsError):
        code = grpc.StatusCode.ALREADY_EXISTS
    message, details, status = _encode_error(error, code)
    if LARGE_ERRORS in (context.invocation_metadata() or ()):
        whole = orjson.dumps(error.to_status())
        status = whole if len(whole) <= _LARGE_STATUS_BYTES else status
    await context.abort(code, message, ((STATUS_KEY, status), (_DETAILS_KEY, details)))
    raise AssertionError("grpcio's abort has returned")


def _encode_error(error: StatusError, code: grpc.StatusCode) -> tuple[str, bytes, bytes]:
    """Return the message and both statuses, short enough when percent-encoded and in base64."""
    message = ""
    details = b""
    status = b""
    for length, causes in _SIZES:
        short = truncate_error(error, length, causes)
        message = short.message
        status = orjson.dumps(short.to_status())
        details = _rpc_status(short, code, len(error.causes)).SerializeToString()
        if len(quote(message, safe=" ")) + (len(details) + len(status)) * 4 // 3 <= _TRAILER_BYTES:
            break
    return message, details, status


def truncate_error(error: StatusError, length: int, causes: int) -> StatusError:
    """Return a copy with at most `causes` causes, and `length` characters in each text."""

    def truncate(text: str) -> str:
        return text if len(text) <= length else f"{text[: length - 3]}..."

    short = copy.copy(error)
    short.message = truncate(error.message)
    short.name = truncate(error.name)
    short.kind = truncate(error.kind)
    short.group = truncate(error.group)
    short.causes = tuple(
        Cause(truncate(each.reason), truncate(each.message), truncate(each.field))
        for each in error.causes[:causes]
    )
    return short


def _rpc_status(error: StatusError, code: grpc.StatusCode, all_causes: int) -> Any:
    status = status_pb2.Status(code=code.value[0], message=error.message)
    about = {"name": error.name, "kind": error.kind, "group": error.group}
    if omitted := all_causes - len(error.causes):
        about["omittedCauses"] = str(omitted)
    metadata = {key: value for key, value in about.items() if value}
    status.details.add().Pack(
        error_details_pb2.ErrorInfo(reason=error.reason, domain="wherry.io", metadata=metadata)
    )
    if fields := [each for each in error.causes if each.field]:
        violations = error_details_pb2.BadRequest()
        for cause in fields:
            violations.field_violations.add(field=cause.field, description=cause.message)
        status.details.add().Pack(violations)
    if error.retry_after_s:
        retry = error_details_pb2.RetryInfo()
        retry.retry_delay.seconds = error.retry_after_s
        status.details.add().Pack(retry)
    return status
