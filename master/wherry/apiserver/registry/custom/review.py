"""ConversionReview: the request to a conversion webhook, and the checks of its answer. Pure."""

from collections.abc import Sequence

import msgspec

from wherry.api import Object
from wherry.api.errors import UnreadableError
from wherry.api.objects import View
from wherry.apiserver.bodies import json_body
from wherry.kinds.rules import names


class _ConversionResult(View, frozen=True):
    status: str = ""
    message: str | None = None


class _ConversionResponse(View, frozen=True):
    uid: str = ""
    result: _ConversionResult = _ConversionResult()
    converted_objects: list[Object] | None = None


class _ConversionReview(View, frozen=True):
    api_version: str = ""
    kind: str = ""
    response: _ConversionResponse | None = None


def build_conversion_review(
    webhook: Object, objects: Sequence[Object], api_version: str, uid: str
) -> Object:
    """Return a ConversionReview request, in the webhook's first version that is v1 or v1beta1."""
    version = next(
        each for each in webhook["conversionReviewVersions"] if each in ("v1", "v1beta1")
    )
    return {
        "apiVersion": f"apiextensions.k8s.io/{version}",
        "kind": "ConversionReview",
        "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": objects},
    }


def read_converted_objects(review: Object, answer: bytes) -> list[Object]:
    """Return the converted objects in a conversion webhook's `answer` to the request `review`.

    Of an object's metadata, the webhook can change only labels and annotations.

    Raises:
        ValueError: the answer is unusable; the text continues "conversion webhook for KIND".
    """
    sent = review["request"]["objects"]
    wanted = review["request"]["desiredAPIVersion"]
    try:
        objects = _validate_response_objects(review, answer)
    except (UnreadableError, msgspec.ValidationError, ValueError) as error:
        raise ValueError(f"failed: {error}") from error
    if len(objects) != len(sent):
        raise ValueError(f"returned {len(objects)} objects, expected {len(sent)}")
    for index, (old, new) in enumerate(zip(sent, objects, strict=True)):
        try:
            new["metadata"] = _converted_metadata(old, new, wanted)
        except (msgspec.ValidationError, ValueError) as error:
            raise ValueError(f"returned invalid object at index {index}: {error}") from error
    return objects


def _validate_response_objects(review: Object, answer: bytes) -> list[Object]:
    got = msgspec.convert(json_body.decode(answer, duplicates=False)[0], _ConversionReview)
    version = review["apiVersion"]
    uid = review["request"]["uid"]
    if got.response is None:
        raise ValueError("no response provided")
    if version.endswith("/v1"):
        if (got.api_version, got.kind) != (version, review["kind"]):
            raise ValueError(
                f"expected webhook response of {version}, Kind={review['kind']}, "
                f"got {got.api_version}, Kind={got.kind}"
            )
        if got.response.uid != uid:
            raise ValueError(f'expected response.uid="{uid}", got "{got.response.uid}"')
    if (result := got.response.result).status != "Success":
        raise ValueError(
            result.message or f"response.result.status was '{result.status}', not 'Success'"
        )
    return got.response.converted_objects or []


def _converted_metadata(old: Object, new: Object, api_version: str) -> Object:
    for what, wanted, found in (
        ("groupVersion", api_version, new.get("apiVersion")),
        ("kind", old["kind"], new.get("kind")),
    ):
        if found != wanted:
            raise ValueError(f"invalid {what} (expected {wanted}, received {found})")
    meta = dict(old["metadata"])
    got = msgspec.convert(new.get("metadata") or {}, Object)
    for field in ("name", "namespace", "uid"):
        if (wanted := meta.get(field, "")) != (found := got.get(field, "")):
            raise ValueError(f"must have the same {field}: {wanted} != {found}")
    for field, check in (("labels", names.check_labels), ("annotations", names.check_annotations)):
        meta[field] = msgspec.convert(got.get(field) or {}, dict[str, str])
        if wrong := check(f"metadata.{field}", meta[field]):
            raise ValueError(f"{wrong[0].field}: {wrong[0].message}")
        if not meta[field]:
            del meta[field]
    return meta
