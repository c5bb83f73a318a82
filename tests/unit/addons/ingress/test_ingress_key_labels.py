"""A TLS Secret's key is read by its content, as `kubectl create secret tls` reads it."""

import ssl
from base64 import b64encode

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from support.pki import drafts
from wherry.addons.ingress.secret_parsing import parse_tls_secret
from wherry.addons.ingress.views import SecretData


@pytest.mark.parametrize("label", [b"RSA PRIVATE", b"EC PRIVATE", b"ECDSA PRIVATE"])
def test_mislabelled_pem_key_is_relabelled_for_haproxy(label):
    own = drafts.leaf(None)
    certificate = own.sign()
    key = drafts.key_pem(own.key)
    mislabelled = b64encode(key.replace(b"PRIVATE", label)).decode()
    data = SecretData(certificate=b64encode(certificate).decode(), key=mislabelled)
    assert parse_tls_secret(data).encode() == certificate + key


def secret_data(certificate, key):
    return SecretData(certificate=b64encode(certificate).decode(), key=b64encode(key).decode())


def test_chain_with_a_bit_string_as_common_name_is_only_an_invalid_secret():
    own = drafts.leaf(None)
    certificate = own.sign()
    common_name = bytes.fromhex("0603550403")
    der = ssl.PEM_cert_to_DER_cert(certificate.decode())
    damaged = ssl.DER_cert_to_PEM_cert(der.replace(common_name + b"\x0c", common_name + b"\x03"))
    with pytest.raises(ValueError, match="not a PEM certificate"):
        parse_tls_secret(secret_data(certificate + damaged.encode(), drafts.key_pem(own.key)))


def test_rsa_key_is_refused_if_its_numbers_do_not_fit():
    key = rsa.generate_private_key(65537, 2048)
    certificate = drafts.leaf(None, key=key).sign()
    good = key.private_numbers()
    assert parse_tls_secret(secret_data(certificate, drafts.key_pem(key)))
    bad = rsa.RSAPrivateNumbers(
        good.p, good.q, good.d, good.dmp1 - 2, good.dmq1, good.iqmp, good.public_numbers
    ).private_key(unsafe_skip_rsa_key_validation=True)
    with pytest.raises(ValueError, match=r"tls\.key"):
        parse_tls_secret(secret_data(certificate, drafts.key_pem(bad)))
