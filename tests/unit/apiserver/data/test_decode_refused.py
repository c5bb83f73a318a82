"""In which words bodies and patches are refused that cannot be read: those of Go, which users
search for.
"""

import json
from contextlib import suppress
from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support.fuzz.json_values import JSON_VALUES
from wherry.api import kinds
from wherry.api.errors import BadRequestError
from wherry.api.exchange import PatchType
from wherry.apiserver.bodies.decode import PROTOBUF_TYPE, decode_body, decode_object, decode_patch

UNRECOGNIZED = "the object provided is unrecognized (must be of type Pod): "
NO_KIND = UNRECOGNIZED + "couldn't get version/kind; json parse error: "
TYPE_META = (
    'struct { APIVersion string "json:\\"apiVersion,omitempty\\""; '
    'Kind string "json:\\"kind,omitempty\\"" }'
)
JSON = "application/json"
YAML = "application/yaml"
SYNTAX = {
    "": "unexpected end of JSON input",
    " ": "unexpected end of JSON input",
    "{": "unexpected end of JSON input",
    "nul": "unexpected end of JSON input",
    '{"a"': "unexpected end of JSON input",
    '{"a":"b': "unexpected end of JSON input",
    "-": "unexpected end of JSON input",
    '{"a":tru}': "invalid character '}' in literal true (expecting 'e')",
    "tRue": "invalid character 'R' in literal true (expecting 'r')",
    "NaN": "invalid character 'N' looking for beginning of value",
    "[,]": "invalid character ',' looking for beginning of value",
    "[1,]": "invalid character ']' looking for beginning of value",
    "[+1]": "invalid character '+' looking for beginning of value",
    '{"a":1, }': "invalid character '}' looking for beginning of object key string",
    "{a:1}": "invalid character 'a' looking for beginning of object key string",
    "{'a':1}": "invalid character '\\'' looking for beginning of object key string",
    '{"a" "b"}': "invalid character '\"' after object key",
    '{"a":1 "b"}': "invalid character '\"' after object key:value pair",
    '{"a":01}': "invalid character '1' after object key:value pair",
    '{"a":"é" é}': "invalid character 'Ã' after object key:value pair",
    "[1 2]": "invalid character '2' after array element",
    "[-01]": "invalid character '1' after array element",
    "01": "invalid character '1' after top-level value",
    "{} x": "invalid character 'x' after top-level value",
    '{"a":1}}': "invalid character '}' after top-level value",
    '{"a":"\x01"}': "invalid character '\\x01' in string literal",
    '{"a":"\n"}': "invalid character '\\n' in string literal",
    '{"a":"\\x"}': "invalid character 'x' in string escape code",
    '{"a":"\\u12x4"}': "invalid character 'x' in \\u hexadecimal character escape",
    "[-x]": "invalid character 'x' in numeric literal",
    "[1.x]": "invalid character 'x' after decimal point in numeric literal",
    "[1e+]": "invalid character ']' in exponent of numeric literal",
    "/**/{}": "invalid character '/' looking for beginning of value",
    "\ufeff{}": "invalid character 'ï' looking for beginning of value",
}
"""What is no JSON, and what Go says of it."""


@pytest.mark.parametrize(
    ("body", "media", "message"),
    [
        (b"", JSON, f"{NO_KIND}unexpected end of JSON input (<empty>)"),
        (
            b"nope",
            JSON,
            f"{NO_KIND}invalid character 'o' in literal null (expecting 'u') (6e6f7065)",
        ),
        (
            b'{"a":}',
            JSON,
            f"{NO_KIND}invalid character '}}' looking for beginning of value ({{\"a\":}})",
        ),
        (
            b"[]",
            JSON,
            f"{NO_KIND}json: cannot unmarshal array into Go value of type {TYPE_META} (5b5d)",
        ),
        (
            b"1",
            JSON,
            f"{NO_KIND}json: cannot unmarshal number into Go value of type {TYPE_META} (31)",
        ),
        (
            b"x",
            YAML,
            f"{NO_KIND}json: cannot unmarshal string into Go value of type {TYPE_META} (78)",
        ),
        (
            b'{"kind":1}',
            JSON,
            f"{NO_KIND}json: cannot unmarshal number into Go struct field .kind of type string "
            '({"kind":1})',
        ),
        (
            b'{"apiVersion":{}}',
            JSON,
            f"{NO_KIND}json: cannot unmarshal object into Go struct field .apiVersion of type "
            "string "
            '({"apiVersion":{}})',
        ),
        (
            b"a: [",
            YAML,
            f"{UNRECOGNIZED}yaml: line 2: did not find expected node content (613a205b)",
        ),
        (b"", PROTOBUF_TYPE, f"{UNRECOGNIZED}empty data (<empty>)"),
        (b"k8s\0", PROTOBUF_TYPE, f"{UNRECOGNIZED}empty body (6b387300)"),
        (
            b"{}",
            PROTOBUF_TYPE,
            f"{UNRECOGNIZED}provided data does not appear to be a protobuf message, expected "
            "prefix [107 56 115 0] ({})",
        ),
        (b"k8s\0\x0a\xff", PROTOBUF_TYPE, f"{UNRECOGNIZED}unexpected EOF (6b3873000aff)"),
    ],
)
def test_non_object_body_is_a_bad_request(body: bytes, media: str, message: str) -> None:
    with pytest.raises(BadRequestError) as caught:
        decode_object(body, media, kinds.POD)
    assert caught.value.message == message


def test_null_body_decodes_as_an_empty_object() -> None:
    assert decode_object(b"null", "", kinds.POD) == ({"apiVersion": "v1", "kind": "Pod"}, [])


@pytest.mark.parametrize(
    ("form", "said"),
    [
        (PatchType.JSON, "error decoding patch: "),
        (PatchType.MERGE, "error decoding patch: "),
        (PatchType.STRATEGIC, ""),
    ],
)
def test_patch_with_invalid_json_is_a_bad_request(form: PatchType, said: str) -> None:
    for body, why in SYNTAX.items():
        with pytest.raises(BadRequestError) as caught:
            decode_patch(body.encode(), form)
        assert caught.value.message == f"{said}{why}"


def test_apply_patch_is_decoded_as_yaml() -> None:
    assert decode_patch(b"a: 1\na: 2", PatchType.APPLY) == (
        {"a": 2},
        ['line 2: key "a" already set in map'],
    )
    with pytest.raises(BadRequestError) as caught:
        decode_patch(b"a: [", PatchType.APPLY)
    assert caught.value.message == (
        "error decoding YAML: error converting YAML to JSON: yaml: line 2: "
        "did not find expected node content"
    )


@given(JSON_VALUES, st.data())
def test_corrupted_json_decodes_or_gives_a_bad_request(value: Any, data: st.DataObject) -> None:
    text = bytearray(json.dumps(value, ensure_ascii=False).encode())
    at = data.draw(st.integers(0, len(text) - 1))
    text[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=2))
    with suppress(orjson.JSONDecodeError):
        orjson.loads(text.decode(errors="replace"))
        return
    with pytest.raises(
        BadRequestError, match=r"^(unexpected end of JSON input$|invalid character ')"
    ):
        decode_body(bytes(text), "", strict=False)


@pytest.mark.parametrize(
    ("sent", "read"),
    [
        (b"caf\xe9", "caf?"),
        (b"\xf0\x9f\x98!", "???!"),
        (b"\xed\xa0\xbd", "???"),
        (rb"\ud83d", "?"),
        (rb"\uDE00\uD83Dx", "??x"),
        (rb"\ud83d\ud83d\ude00", "?\U0001f600"),
        (rb"\\ud83d\ude00", "\\ud83d?"),
    ],
)
def test_invalid_unicode_is_replaced_as_go_does(sent: bytes, read: str) -> None:
    read = read.replace("?", "\ufffd")
    body = b'{"data":{"a":"1","a":"%b"}}' % sent
    assert decode_body(body, "", strict=False) == (
        {"data": {"a": read}},
        ['duplicate field "data.a"'],
    )
    assert decode_patch(body, PatchType.MERGE)[0] == {"data": {"a": read}}
    with pytest.raises(BadRequestError, match="strict decoding error: duplicate field"):
        decode_object(body, "", ("", "v1", "ConfigMap"), field_validation="Strict")
    with pytest.raises(BadRequestError, match="invalid character 'ÿ' after top-level value"):
        decode_body(body + b"\xff", "", strict=False)


def test_strict_errors_come_in_the_order_of_the_text() -> None:
    body = b'{"spec":{"first":1,"replicas":2,"replicas":3,"last":1}}'
    with pytest.raises(BadRequestError) as refused:
        decode_object(body, "", ("apps", "v1", "Deployment"), field_validation="Strict")
    assert refused.value.message.endswith(
        'strict decoding error: unknown field "spec.first", duplicate field "spec.replicas", '
        'unknown field "spec.last"'
    )
