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
from wherry.http import dial

PROVIDER = Provider()
EMAIL = {"username_claim": "email"}
GROUPS = {"groups_claim": "teams", "groups_prefix": "o:", "username_prefix": "-"}


def config(**flags):
    flags = {"issuer_url": PROVIDER.issuer, "client_id": "wherry"} | flags
    return oidc_config(AccessFlags(**{f"oidc_{name}": value for name, value in flags.items()}))


def verifying(story, fetch, **flags) -> None:
    async def main() -> None:
        oidc = OidcVerifier(config(**flags), fetch, VirtualClock())
        async with asyncio.TaskGroup() as tasks:
            fetching = tasks.create_task(oidc.provider.run())
            await story(oidc)
            fetching.cancel()

    run(main())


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
    async def story(oidc) -> None:
        assert (await said(oidc, PROVIDER.token(**claims))).startswith(begins)

    verifying(story, PROVIDER.fetch, **flags)


def test_signing_keys_follow_rotation_and_survive_provider_outage() -> None:
    provider = Provider()

    async def story(oidc) -> None:
        old = provider.token()
        ann = "ann system:authenticated"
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

    verifying(story, provider.fetch, username_prefix="-")


def delayed(provider, *delays_s):
    """Return a `Fetch` whose answers take these times, and the URLs that it has been asked for."""
    urls = []

    async def fetch(url: str) -> bytes:
        urls.append(url)
        document = await provider.fetch(url)
        await asyncio.sleep(delays_s[len(urls) - 1])
        return document

    return fetch, urls


def test_a_slow_provider_is_waited_for_although_the_first_client_gives_up() -> None:
    fetch, urls = delayed(PROVIDER, 29, 29)

    async def story(oidc) -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(said(oidc, PROVIDER.token()), 40)
        assert "#ann" in await said(oidc, PROVIDER.token())
        assert len(urls) == 2

    verifying(story, fetch)


def test_a_timeout_is_logged_and_only_that_request_is_repeated(caplog) -> None:
    fetch, urls = delayed(PROVIDER, 0, 31, 0)

    async def story(oidc) -> None:
        assert "not initialized" in await said(oidc, PROVIDER.token())
        assert "GET https://login.example/keys: no answer within 30 s" in caplog.text
        await asyncio.sleep(11)
        assert "#ann" in await said(oidc, PROVIDER.token())
        assert urls[1:] == ["https://login.example/keys"] * 2

    verifying(story, fetch)


@pytest.mark.parametrize("after_s", [0.5, 1.1], ids=["during a fetch", "right after one"])
def test_a_providers_new_key_counts_at_once(after_s) -> None:
    provider = Provider()

    async def with_new_key(oidc) -> str:
        await asyncio.sleep(after_s)
        provider.rotate("second")
        return await said(oidc, provider.token())

    async def story(oidc) -> None:
        first, second = await asyncio.gather(said(oidc, provider.token()), with_new_key(oidc))
        assert "#ann" in first == second

    verifying(story, delayed(provider, 0, 1, 0)[0])


def test_a_withdrawn_key_ends_after_an_hour_and_no_login_waits_for_that() -> None:
    provider = Provider()
    token = provider.token()

    async def story(oidc) -> None:
        assert "#ann" in await said(oidc, token)
        provider.rotate("second")
        await asyncio.sleep(3610)
        assert "#ann" in await asyncio.wait_for(said(oidc, token), 1)
        await asyncio.sleep(60)
        assert "failed to verify" in await said(oidc, token)

    verifying(story, delayed(provider, 0, 0, 20, 20, 0)[0])


def test_tokens_of_unknown_keys_cause_bounded_work() -> None:
    token = PROVIDER.sign(b"{}", kid="unknown")
    (fetch, urls) = delayed(PROVIDER, 0, 0, 0)

    async def story(oidc) -> None:
        await said(oidc, token)
        async with asyncio.TaskGroup() as tasks:
            logins = [tasks.create_task(said(oidc, token)) for _ in range(150)]
            _, waiting = await asyncio.wait(logins, timeout=0.5)
        assert (len(waiting), len(urls)) == (100, 3)

    verifying(story, fetch)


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

    async def story(oidc) -> None:
        assert "not initialized" in await said(oidc, PROVIDER.token())

    verifying(story, fetch)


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

    monkeypatch.setattr(dial, "resolve", refuse)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(ConnectionRefusedError, match=f"id.invalid {port}"):
        asyncio.run(fetch_https(context, f"https://{host}/keys"))
