"""The encodings in which a mutating webhook may send its patch."""

from base64 import b64encode, encodebytes

import orjson
import pytest

from wherry.api.errors import UnavailableError
from wherry.apiserver.admission.webhook.response import GROUP, AdmissionResponse, read_response

OPERATIONS = [{"op": "add", "path": "/metadata/labels", "value": {"example.test/seen": "yes"}}]
RAW = orjson.dumps(OPERATIONS)


def read(patch: object) -> AdmissionResponse:
    response = {"uid": "u", "allowed": True, "patchType": "JSONPatch", "patch": patch}
    review = {"apiVersion": f"{GROUP}/v1", "kind": "AdmissionReview", "response": response}
    return read_response(orjson.dumps(review), "u", "v1", mutating=True)


@pytest.mark.parametrize("patch", [b64encode(RAW).decode(), encodebytes(RAW).decode(), list(RAW)])
def test_webhook_patch_is_decoded_like_a_go_byte_slice(patch: object) -> None:
    assert read(patch).patch_operations() == OPERATIONS


@pytest.mark.parametrize("patch", [RAW.decode(), OPERATIONS, [256], "W1 0=", "e30="])
def test_undecodable_patch_is_a_webhook_failure(patch: object) -> None:
    with pytest.raises(UnavailableError, match="invalid webhook response"):
        read(patch)
