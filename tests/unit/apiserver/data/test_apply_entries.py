"""Entries of managedFields as Go clients compare them."""

import orjson

from wherry.apiserver.apply.managed_fields import decode, encode


def test_field_sets_are_written_with_sorted_keys() -> None:
    fields = {"f:spec": {"f:b": {}, ".": {}}, "f:data": {}}
    (entry,) = encode(decode([{"operation": "Update", "apiVersion": "v1", "fieldsV1": fields}]))
    assert orjson.dumps(entry["fieldsV1"]) == b'{"f:data":{},"f:spec":{".":{},"f:b":{}}}'
