"""Lists of API servers, given as addresses and as files."""

from pathlib import Path

import pytest

from wherry.client.endpoints import expand, format_endpoints, is_endpoint, parse_endpoints


@pytest.mark.parametrize(
    ("text", "expected"),
    [("a:1", True), ("[::1]:6444", True), ("a", False), (":1", False), ("a:0", False), ("", False)],
)
def test_endpoint_syntax_is_validated(text: str, expected: bool) -> None:
    assert is_endpoint(text) is expected


def test_endpoints_are_read_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "apiservers"
    file.write_bytes(format_endpoints(["a:1", "b:2"]))
    assert expand([f"file://{file}", "b:2", "c:3"]) == ["a:1", "b:2", "c:3"]
    file.write_text("b:2\n\n# a comment\nnonsense\n")
    assert expand([f"file://{file}"]) == ["b:2"]
    assert parse_endpoints("") == []


def test_unreadable_endpoints_file_yields_no_endpoints(tmp_path: Path) -> None:
    assert expand([f"file://{tmp_path}/none", "c:3"]) == ["c:3"]
    (tmp_path / "binary").write_bytes(b"\xff\xfe")
    assert expand([f"file://{tmp_path}/binary"]) == []
