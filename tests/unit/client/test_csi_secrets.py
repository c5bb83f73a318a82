"""A Secret as the `secrets` of a CSI call."""

from base64 import b64encode

import pytest

from wherry.api.errors import ConfigError
from wherry.client.csi import credentials


def secret(value: bytes) -> dict:
    return {"metadata": {"namespace": "a", "name": "disk"}, "data": {"key": b64encode(value)}}


def test_secret_values_must_be_utf8():
    assert credentials(secret("grün".encode())) == {"key": "grün"}
    with pytest.raises(ConfigError, match="key key of Secret a/disk is not UTF-8"):
        credentials(secret(b"\x80\x81"))
