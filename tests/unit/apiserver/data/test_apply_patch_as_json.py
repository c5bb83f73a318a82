"""An apply patch in compact JSON takes a shortcut, which must give the YAML parser's result."""

import orjson
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from wherry.api import yaml_text
from wherry.api.errors import BadRequestError, UnreadableError
from wherry.apiserver.bodies.decode import decode_patch
from wherry.client.api import PatchType

TEXT = st.text(st.characters(max_codepoint=0x85), max_size=5)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | TEXT,
    lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner),
    max_leaves=10,
)


@given(st.dictionaries(TEXT, VALUES).map(orjson.dumps))
@example(b'{"a":1,"a":2}')
@example(b'{"<<":{"a":"yes"},"b":[1.0,1e300,-0.0]}\n')
@example(b'{"a":9223372036854775808}')
@example(b'{"a":"\x7f"}')
@example(b'{"a": yes}')
@example(b'{"a":' * 128 + b"1" + b"}" * 128)
@example(b'{"a":' * 129 + b"1" + b"}" * 129)
def test_json_is_read_as_yaml(body):
    try:
        expected = yaml_text.decode(body)
    except UnreadableError:
        with pytest.raises(BadRequestError, match="error decoding YAML"):
            decode_patch(body, PatchType.APPLY)
    else:
        assert repr(decode_patch(body, PatchType.APPLY)) == repr(expected)


def test_compact_json_needs_no_yaml_parser(monkeypatch):
    monkeypatch.delattr(yaml_text, "decode")
    assert decode_patch(b'{"a":[1]}\n', PatchType.APPLY) == ({"a": [1]}, [])
