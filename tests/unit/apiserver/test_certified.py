"""Whom a certificate names, asked again and again while time goes by and authorities change."""

import pytest

from support.pki.authority import Authority
from wherry.api.errors import UnauthorizedError
from wherry.apiserver.access.authentication.client_certificates import ClientCertificateVerifier
from wherry.pki.issuer_check import ClientCaBundle

NOW = 1_790_000_000.0
OLD = Authority("old", now_s=NOW)
NEW = Authority("new", now_s=NOW)
JOE = OLD.issue("joe", lasts_s=100).certificate


class Clock:
    def __init__(self) -> None:
        self.now_s = NOW

    def now(self) -> float:
        return self.now_s

    def monotonic(self) -> float:
        return self.now_s


@pytest.mark.parametrize("authorities", [None, ClientCaBundle(OLD.pem)])
def test_certificate_authenticates_until_it_expires(authorities: ClientCaBundle | None) -> None:
    clock = Clock()
    certificates = ClientCertificateVerifier(clock, authorities)
    known = certificates.certificate_user(JOE)
    assert known is not None
    assert (known.user.name, known.until_s) == ("joe", NOW + 100)
    clock.now_s = NOW + 100
    assert certificates.certificate_user(JOE) is known
    for clock.now_s in (NOW + 100.5, NOW + 1e9):
        with pytest.raises(UnauthorizedError, match=r"SN=\d+ failed: x509: .* has expired"):
            certificates.certificate_user(JOE)
    clock.now_s = NOW - 1000  # somebody sets it
    with pytest.raises(
        UnauthorizedError,
        match="current time 2026-09-21T13:56:40Z is before 2026-09-21T14:08:20Z",
    ):
        certificates.certificate_user(JOE)
    clock.now_s = NOW
    again = certificates.certificate_user(JOE)
    assert again is not None
    assert again.user == known.user


def test_changing_trusted_cas_invalidates_cached_certificates() -> None:
    certificates = ClientCertificateVerifier(Clock(), ClientCaBundle(OLD.pem))
    known = certificates.certificate_user(JOE)
    assert known is not None
    certificates.set_trusted_cas(ClientCaBundle(OLD.pem + NEW.pem))
    assert known.until_s < NOW  # who remembers it asks again
    kept = certificates.certificate_user(JOE)
    assert kept is not None
    assert kept.until_s == NOW + 100
    certificates.set_trusted_cas(ClientCaBundle(NEW.pem))
    assert kept.until_s < NOW
    for _ in range(2):
        with pytest.raises(UnauthorizedError, match="signed by unknown authority"):
            certificates.certificate_user(JOE)
    certificates.set_trusted_cas(ClientCaBundle(OLD.pem))
    assert certificates.certificate_user(JOE) is not None


def test_unparsable_certificate_is_unauthorized() -> None:
    for text in (b"nothing", b"0\x03abc", JOE[:-60]):
        with pytest.raises(UnauthorizedError, match="cannot read the certificate"):
            ClientCertificateVerifier(Clock()).certificate_user(text)
