"""Files as editors and spreadsheets save them."""

import codecs
from pathlib import Path

import pytest

from wherry.api.errors import ConfigError
from wherry.system.text_decoding import decode, read_text

TEXT = "# ワーカー\nname: büro\n"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-16-le"),
        TEXT.encode("utf-32"),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.replace("\n", "\r").encode(),
    ],
)
def test_text_is_decoded_alike_in_every_supported_encoding(data: bytes) -> None:
    assert decode(data) == TEXT


def test_other_encodings_are_refused_with_the_line(tmp_path: Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_bytes("a: 1\nname: büro\n".encode("latin-1"))
    with pytest.raises(ConfigError) as refused:
        read_text(path)
    assert str(refused.value) == (
        f"cannot read {path}: line 2: byte 0xfc is not UTF-8; save the file as UTF-8"
    )
    with pytest.raises(ConfigError, match="No such file or directory"):
        read_text(tmp_path / "none")


def test_empty_file_decodes_to_an_empty_string() -> None:
    assert decode(b"") == ""
