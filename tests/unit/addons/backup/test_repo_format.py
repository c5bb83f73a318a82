"""restic's packs, blobs and other files, as a pod that uploads one may write them."""

import hashlib
import struct

import pytest

from support.restic_files import KEY, pack_with, seal
from wherry.addons.backup.relay.repo_format import Blob, Lock, zstd

ENTRY = struct.pack("<BI32s", 0, 4, b"\x01" * 32)
ROWS = b"row " * 25
PACKED = zstd.compress(ROWS)


def test_header_ends_exactly_with_its_last_entry():
    assert list(KEY.list_pack(pack_with(ENTRY))) == [Blob("01" * 32, "data", 0, 4)]


@pytest.mark.parametrize("header", [ENTRY[:-1], b"\x04" + ENTRY[1:]], ids=["short", "type"])
def test_malformed_entry_is_refused(header):
    with pytest.raises(ValueError, match="malformed"):
        list(KEY.list_pack(pack_with(header)))


@pytest.mark.parametrize(("number", "kind"), [(2, "data"), (3, "tree")])
def test_entry_of_a_compressed_blob_has_both_lengths(number, kind):
    entry = struct.pack("<BII32s", number, 4, 9, b"\x01" * 32)
    assert list(KEY.list_pack(pack_with(entry))) == [Blob("01" * 32, kind, 0, 4, 9)]


@pytest.mark.parametrize("body", [b"blo", b"blob and more"])
def test_pack_must_have_exactly_the_bytes_that_its_header_lists(body):
    with pytest.raises(ValueError, match="does not fit its size"):
        list(KEY.list_pack(pack_with(ENTRY, body)))


@pytest.mark.parametrize("compress", [False, True])
def test_file_is_compressed_on_request_and_read_either_way(compress):
    lock = Lock(hostname="a" * 200)
    sealed = KEY.write_file(lock, b"n" * 16, compress=compress)
    assert (len(sealed) < 200) == compress
    assert KEY.read_file(sealed, Lock) == lock


def test_file_without_room_for_a_nonce_and_a_mac_is_refused():
    with pytest.raises(ValueError, match="too short"):
        KEY.read_file(bytes(31), Lock)


def read_blob(stored, named, uncompressed_length):
    """Read a blob that holds `stored`, and has the id of the content `named`."""
    sealed = seal(stored)
    blob = Blob(hashlib.sha256(named).hexdigest(), "data", 0, len(sealed), uncompressed_length)
    return KEY.read_blob(sealed, blob)


@pytest.mark.parametrize(
    ("stored", "content", "length"),
    [(ROWS, ROWS, 0), (PACKED, ROWS, len(ROWS)), (b"", b"", 0)],
    ids=["plain", "compressed", "empty"],
)
def test_blob_is_read(stored, content, length):
    assert read_blob(stored, content, length) == content


@pytest.mark.parametrize(
    ("stored", "length", "message"),
    [
        pytest.param(b"other rows", 0, "its id says", id="false id"),
        pytest.param(PACKED, len(ROWS) + 1, "its id says", id="smaller than it says"),
        pytest.param(PACKED, 10, "larger than it says", id="larger than it says"),
        pytest.param(PACKED[:-1], len(ROWS), "cut off", id="cut off"),
        pytest.param(PACKED * 2, len(ROWS), "larger than it says", id="a second frame"),
    ],
)
def test_blob_that_is_not_what_its_entry_says_is_refused(stored, length, message):
    with pytest.raises(ValueError, match=message):
        read_blob(stored, ROWS, length)
