"""The field selector `source` of Events."""

import pytest

from wherry.api.kinds import EVENT
from wherry.apiserver.cache.entry_codec import EntryCodec
from wherry.kinds.catalogue import BUILT_IN


@pytest.mark.parametrize(("source", "found"), [(b'{"component":"old"}', "old"), (b"{}", "new")])
def test_source_selector_falls_back_to_reporting_component(source: bytes, found: str) -> None:
    codec = EntryCodec(BUILT_IN[EVENT])
    value = b'{"metadata":{"name":"e"},"reportingComponent":"new","source":%b}' % source
    assert codec.field_reader("source")(codec.decode_entry(b"k", value, 1).index) == found
