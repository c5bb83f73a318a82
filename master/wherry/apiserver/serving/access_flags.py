"""The API server's flags for authentication, and the `AccessGate` that is made from them."""

import ssl
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Annotated
from urllib.parse import urlsplit

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.apiserver.access.access import AccessGate
from wherry.apiserver.access.authentication.authenticator import Authenticator, read_token_file
from wherry.apiserver.access.authentication.oidc import (
    ALGORITHMS,
    OidcConfig,
    OidcVerifier,
    fetch_https,
)
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.serving.bootstrap_roles import BootstrapRoles
from wherry.pki.issuer_check import ClientCaBundle
from wherry.pki.server_trust import verifying_context
from wherry.process.certificate_reload import FileReloader
from wherry.process.flags import FILE, CommaList, Flag
from wherry.process.health import Health
from wherry.store.kv import Store
from wherry.system.text_decoding import read_text


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessFlags:
    """The flags for authentication, named as kube-apiserver's."""

    token_auth_file: Annotated[Path | None, FILE, 'CSV: token,user,uid,"group1,group2".'] = None
    oidc_issuer_url: Annotated[
        str, "Accept the ID tokens of this OpenID Connect provider.", Flag(metavar="URL")
    ] = ""
    oidc_client_id: Annotated[str, "The audience that ID tokens must have."] = ""
    oidc_ca_file: Annotated[Path | None, FILE, "CA of the provider.  [default: the system's]"] = (
        None
    )
    oidc_username_claim: Annotated[str, "The claim that names the user."] = "sub"
    oidc_username_prefix: Annotated[
        str, "Prefix of user names; '-' for none.  [default: 'ISSUER#', none for email]"
    ] = ""
    oidc_groups_claim: Annotated[str, "The claim that lists the user's groups."] = ""
    oidc_groups_prefix: Annotated[str, "Prefix of group names."] = ""
    oidc_required_claim: Annotated[
        tuple[str, ...],
        "A claim that ID tokens must have; repeat for each.",
        Flag(metavar="KEY=VALUE"),
    ] = ()
    oidc_signing_algs: Annotated[
        str, "Accepted signing algorithms.", CommaList(metavar="ALG[,ALG...]")
    ] = "RS256"


def build_access_gate(
    flags: AccessFlags,
    registry: Registry,
    store: Store,
    *,
    ca_file: Path,
    clock: Clock,
    rng: Random,
    health: Health | None = None,
) -> AccessGate:
    """Build the API server's authentication and authorization (`AccessGate`) from its flags.

    The caller must run its `run()` concurrently with the registry. `health` is told of files and
    providers that cannot be read later on.

    Raises:
        ConfigError: a flag or a file cannot work.
    """
    tokens = registry.config.tokens
    oidc = oidc_config(flags)
    if oidc is not None and oidc.issuer in tokens.issuers:
        raise ConfigError("--oidc-issuer-url must differ from --service-account-issuer")
    trusting = FileReloader(
        [ca_file], lambda: who.set_trusted_cas(ClientCaBundle(ca_file.read_bytes()))
    )
    try:
        authorities = ClientCaBundle(ca_file.read_bytes())
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot use --client-ca-file {ca_file}: {error}") from error
    health = health or Health()
    health.add_problem("client-ca", trusting.problem)
    tasks = [trusting.run]
    if (file := flags.token_auth_file) is not None:
        reloader = FileReloader([file], lambda: _reload_tokens(who, file), what="token file")
        health.add_problem("token-file", reloader.problem)
        tasks.append(reloader.run)
    verifier = None
    if oidc is not None:
        fetch = partial(fetch_https, _oidc_tls_context(flags.oidc_ca_file))
        verifier = OidcVerifier(oidc, fetch, clock)
        provider = verifier.provider
        health.add_problem("oidc-at-risk", lambda: provider.problem)
        tasks.append(provider.run)
    who = Authenticator(
        registry,
        clock=clock,
        tokens=tokens,
        static=read_token_file(read_text(flags.token_auth_file)) if flags.token_auth_file else {},
        authorities=authorities,
        oidc=verifier,
    )
    roles = BootstrapRoles(registry, store, clock=clock, rng=rng)
    return AccessGate(
        who,
        registry.authorizer,
        members=registry.members,
        ready=roles.done.is_set,
        tasks=(roles.run, roles.recreate_deleted, *tasks),
    )


def _reload_tokens(who: Authenticator, file: Path) -> None:
    try:
        who.set_static_tokens(read_token_file(read_text(file)))
    except ConfigError as error:
        raise ValueError(str(error)) from error


def oidc_config(flags: AccessFlags) -> OidcConfig | None:
    """Return the configuration in the flags `--oidc-*`, None if there are none.

    Raises:
        ConfigError: the flags are incomplete or wrong.
    """
    if flags == AccessFlags(token_auth_file=flags.token_auth_file):
        return None
    issuer = flags.oidc_issuer_url
    claim = flags.oidc_username_claim
    if not (issuer and flags.oidc_client_id):
        raise ConfigError("the flags --oidc-* need both --oidc-issuer-url and --oidc-client-id")
    if not _is_valid_issuer_url(issuer):
        raise ConfigError(f"--oidc-issuer-url {issuer!r}: expected https://HOST[:PORT][/PATH]")
    algorithms = tuple(each.strip() for each in flags.oidc_signing_algs.split(","))
    if not set(algorithms) <= set(ALGORITHMS):
        raise ConfigError(f"--oidc-signing-algs: expected some of {','.join(ALGORITHMS)}")
    required = [each.partition("=") for each in flags.oidc_required_claim]
    if not all(key and equals for key, equals, _ in required):
        raise ConfigError("--oidc-required-claim: expected KEY=VALUE")
    prefix = flags.oidc_username_prefix or ("-" if claim == "email" else f"{issuer}#")
    return OidcConfig(
        issuer,
        flags.oidc_client_id,
        username_claim=claim,
        username_prefix="" if prefix == "-" else prefix,
        groups_claim=flags.oidc_groups_claim,
        groups_prefix=flags.oidc_groups_prefix,
        required_claims={key.strip(): value.strip() for key, _, value in required},
        algorithms=algorithms,
    )


def _is_valid_issuer_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        plain = parts.port != 0 and not (parts.username or parts.query or parts.fragment)
    except ValueError:
        return False
    return plain and parts.scheme == "https" and bool(parts.hostname)


def _oidc_tls_context(ca_file: Path | None) -> ssl.SSLContext:
    bundle = None if ca_file is None else read_text(ca_file).encode()
    try:
        return verifying_context(bundle)
    except ValueError as error:
        raise ConfigError(f"cannot use --oidc-ca-file {ca_file}: {error}") from error
