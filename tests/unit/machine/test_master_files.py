"""What masters share is opened by the whole token and by nothing less."""

import pytest

from wherry.api.errors import ConfigError
from wherry.machine.join.master_files import CLUSTER, REQUIRED, decrypt_files, encrypt_files

FILES = {name: name.encode() for name in (*REQUIRED, CLUSTER)}
KEY = bytes(range(32))
NONCE = bytes(12)


def test_sealed_master_files_are_decrypted_by_their_token() -> None:
    sealed = encrypt_files(FILES, KEY, NONCE, "abcdef")
    assert sealed.isascii(), "the API servers read all fields of a bootstrap token as text"
    assert decrypt_files(sealed, KEY, "abcdef") == FILES
    assert all(content not in sealed for content in FILES.values())


@pytest.mark.parametrize(
    ("key", "token_id"), [(bytes(32), "abcdef"), (KEY, "fedcba")], ids=["key", "another's Secret"]
)
def test_wrong_token_cannot_decrypt_the_master_files(key: bytes, token_id: str) -> None:
    with pytest.raises(ConfigError, match="does not decrypt the masters' keys"):
        decrypt_files(encrypt_files(FILES, KEY, NONCE, "abcdef"), key, token_id)


def test_corrupt_sealed_data_is_rejected() -> None:
    sealed = encrypt_files(FILES, KEY, NONCE, "abcdef")
    for damaged in (b"", b"?", sealed[:-8], sealed[:20] + b"AAAA" + sealed[24:]):
        with pytest.raises(ConfigError, match="does not decrypt"):
            decrypt_files(damaged, KEY, "abcdef")


def test_missing_sealed_file_is_an_error_and_unknown_files_are_dropped() -> None:
    some = {name: data for name, data in FILES.items() if name != "pki/sa.key"}
    with pytest.raises(ConfigError, match=r"pki/sa\.key is missing"):
        decrypt_files(encrypt_files(some, KEY, NONCE, "a"), KEY, "a")
    more = {**FILES, "../../etc/passwd": b"x"}
    assert decrypt_files(encrypt_files(more, KEY, NONCE, "a"), KEY, "a") == FILES
