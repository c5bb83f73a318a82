"""Bodies in pieces: what is sent is what they are, a slice at a time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.http.encode import response_slices
from wherry.http.message import PiecewiseBody, Response

SLICE = 100


@given(st.lists(st.integers(0, 5 * SLICE).map(lambda size: b"x" * size)), st.binary(max_size=9))
def test_body_slices_are_complete_ordered_and_size_limited(
    pieces: list[bytes], head: bytes
) -> None:
    body = PiecewiseBody(pieces)
    found = list(body.slices(SLICE, head))
    assert b"".join(found) == head + b"".join(pieces)
    assert bytes(body) == b"".join(pieces)
    assert len(body) == sum(map(len, pieces))
    assert all(len(one) <= 2 * SLICE for one in found)


def test_small_pieces_are_sent_together() -> None:
    found = list(PiecewiseBody([b"x" * 10] * 1000).slices(SLICE, b"head "))
    assert found == [b"head " + b"x" * SLICE, *[b"x" * SLICE] * 99]


@pytest.mark.parametrize("body", [b"", b"{}", PiecewiseBody([]), PiecewiseBody([b"{", b"}"])])
def test_response_slices_start_with_the_headers(body: bytes | PiecewiseBody) -> None:
    answer = Response(body=body)
    assert b"".join(response_slices(b"head ", answer.body)) == b"head " + bytes(body)
