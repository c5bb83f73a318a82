"""ID tokens: whom they name, which are refused, and a provider that changes its key or is down."""

import asyncio
import ssl

import pytest

from support.apiserver.oidc_provider import Provider
from support.virtual_loop import VirtualClock, run
from wherry.api.errors import ConfigError
from wherry.apiserver.access.authentication.oidc import OidcVerifier, fetch_https
from wherry.apiserver.access.authentication.tokens import InvalidTokenError
from wherry.apiserver.serving.access_flags import AccessFlags, oidc_config

PROVIDER = Provider()
EMAIL = {"username_claim": "email"}
GROUPS = {"groups_claim": "teams", "groups_prefix": "o:", "username_prefix": "-"}


def config(**flags):
    flags = {"issuer_url": PROVIDER.issuer, "client_id": "wherry"} | flags
    return oidc_config(AccessFlags(**{f"oidc_{name}": value for name, value in flags.items()}))


async def said(oidc: OidcVerifier, token: str) -> str:
    try:
        user = await oidc.authenticate(token)
    except InvalidTokenError as error:
        return str(error)
    return " ".join((user.name, *user.groups))


@pytest.mark.parametrize(
    ("flags", "claims", "begins"),
    [
        ({}, {"groups": ["system:masters"]}, "https://login.example#ann system:authenticated"),
        ({"username_prefix": "o:"}, {"aud": ["other", "wherry"]}, "o:ann "),
        (EMAIL, {"email": "a@b"}, "a@b "),
        (EMAIL, {"email": "a@b", "email_verified": False}, "oidc: email not verified"),
        (EMAIL, {}, "oidc: parse username claims"),
        (GROUPS, {"teams": ["a", "b"]}, "ann o:a o:b system:authenticated"),
        (GROUPS, {"teams": "ab"}, "ann o:ab system:authenticated"),
        (GROUPS, {"teams": [1]}, "oidc: parse claims"),
        ({"required_claim": ("hd=us",)}, {"hd": "us"}, "https://"),
        ({"required_claim": ("hd=us",)}, {}, "oidc: required claim hd"),
        ({}, {"aud": "wherry2"}, "oidc: expected audience"),
        ({}, {"iss": "https://other.example"}, "oidc: expected audience"),
        ({}, {"exp": 1}, "oidc: token is expired"),
        ({}, {"nbf": 2**32}, "oidc: token is expired or not valid yet"),
        ({}, {"exp": None}, "oidc: parse claims"),
        ({}, {"algorithm": "none"}, "oidc: failed to verify signature"),
        ({}, {"algorithm": "HS256"}, "oidc: failed to verify signature"),
        ({}, {"algorithm": "PS256"}, "oidc: failed to verify signature"),
        ({"signing_algs": "ES256,PS256"}, {"algorithm": "PS256"}, "https://"),
    ],
)
def test_id_token_claims_map_to_a_user_or_are_rejected(flags, claims, begins: str) -> None:
    async def main() -> None:
        oidc = OidcVerifier(config(**flags), PROVIDER.fetch, VirtualClock())
        assert (await said(oidc, PROVIDER.token(**claims))).startswith(begins)

    run(main())


def test_signing_keys_follow_rotation_and_survive_provider_outage() -> None:
    async def main() -> None:
        provider = Provider()
        oidc = OidcVerifier(config(username_prefix="-"), provider.fetch, VirtualClock())
        old, ann = provider.token(), "ann system:authenticated"
        provider.down = True
        answers = await asyncio.gather(*(said(oidc, old) for _ in range(5)))
        assert (set(answers), provider.asked) == ({"oidc: authenticator not initialized"}, 1)
        for provider.down, pause_s in ((False, 11), (True, 3601)):
            await asyncio.sleep(pause_s)
            assert await said(oidc, old) == ann
        provider.down = False
        provider.rotate("second")
        await asyncio.sleep(11)
        assert await said(oidc, provider.token()) == ann
        assert await said(oidc, old) == "oidc: failed to verify signature"

    run(main())


@pytest.mark.parametrize(
    "document",
    [
        b"<html>",
        b"[]",
        b'{"issuer":"https://login.example","jwks_uri":"","keys":[{"kty":"RSA","n":1,"e":2}]}',
    ],
)
def test_malformed_provider_documents_leave_oidc_uninitialized(document: bytes) -> None:
    async def fetch(_url: str) -> bytes:
        return document

    async def main() -> None:
        assert "not initialized" in await said(
            OidcVerifier(config(), fetch, VirtualClock()), PROVIDER.token()
        )

    run(main())


@pytest.mark.parametrize(
    ("flag", "value"),
    [
        ("client_id", ""),
        ("issuer_url", "http://login.example"),
        ("issuer_url", "https://login.example:x"),
        ("signing_algs", "none"),
        ("required_claim", ("hd",)),
    ],
)
def test_invalid_oidc_flag_is_named_in_the_error(flag: str, value) -> None:
    with pytest.raises(ConfigError, match=f"--oidc-{flag.replace('_', '-')}"):
        config(**{flag: value})


@pytest.mark.parametrize(("host", "port"), [("id.invalid", 443), ("id.invalid:8443", 8443)])
def test_an_issuer_without_a_port_is_asked_at_443(monkeypatch, host: str, port: int) -> None:
    async def refuse(name: str, port: int, **_) -> None:
        raise ConnectionRefusedError(f"{name} {port}")

    monkeypatch.setattr(asyncio, "open_connection", refuse)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(ConnectionRefusedError, match=f"id.invalid {port}"):
        asyncio.run(fetch_https(context, f"https://{host}/keys"))
