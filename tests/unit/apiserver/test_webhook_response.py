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
def test_a_patch_is_read_as_go_reads_bytes(patch: object) -> None:
    assert read(patch).patch_operations() == OPERATIONS


@pytest.mark.parametrize("patch", [RAW.decode(), OPERATIONS, [256], "W1 0=", "e30="])
def test_any_other_patch_is_a_failure_of_the_webhook(patch: object) -> None:
    with pytest.raises(UnavailableError, match="invalid webhook response"):
        read(patch)
