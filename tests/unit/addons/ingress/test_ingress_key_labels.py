"""A TLS Secret's key is read by its content, as `kubectl create secret tls` reads it."""

from base64 import b64encode

import pytest

from support.pki import drafts
from wherry.addons.ingress.secret_parsing import parse_tls_secret
from wherry.addons.ingress.views import SecretData


@pytest.mark.parametrize("label", [b"RSA PRIVATE", b"EC PRIVATE", b"ECDSA PRIVATE"])
def test_mislabelled_pem_key_is_relabelled_for_haproxy(label):
    own = drafts.leaf(None)
    certificate, key = own.sign(), drafts.key_pem(own.key)
    mislabelled = b64encode(key.replace(b"PRIVATE", label)).decode()
    data = SecretData(certificate=b64encode(certificate).decode(), key=mislabelled)
    assert parse_tls_secret(data).encode() == certificate + key
