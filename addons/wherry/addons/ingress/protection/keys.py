"""Decides whether an annotation, a label or a setting asks for a protection (ADR 228). Pure.

Every object from the class to the Service is judged here, after the caller has taken out the keys
that it enforces. No list of controllers is complete, so a key is judged by the words in its name:

    k8s.apisix.apache.org/allowlist-source-range    a word that protects under any prefix
    nginx.ingress.kubernetes.io/whitelsit           such a word with a typing error
    konghq.com/plugins                              a word that protects under a proxy's prefix
    helm.sh/resource-policy                         no: the same word under another prefix
    checksum/oauth-secret                           no: this prefix only describes

A wrong yes closes a route, names the key, and is mended by `IGNORE`. A wrong no shows nothing and
opens a site. So the doubtful key closes.
"""

import functools
import re
from collections.abc import Iterator, Mapping
from typing import Final

from wherry.addons.ingress import input_validation
from wherry.addons.ingress.protection.snippets import only_tunes

IGNORE: Final = "wherry.io/ignore-keys"
"""Lists those keys of the same object that protect nothing, in their owner's judgement."""
_WORDS: Final = re.compile(
    r"o?auth[nz2]?|oauth2|oidc|saml|ldap|jwt|sso|mtls|waf|acls?|htpasswd|authelia|geoblock\w*"
    r"|(allow|allowed|deny|denied|block|blocked|inbound|permit)"
    r"(ips?|cidrs?|hosts?|users?|groups?|domains?|emails?|countries|sources?|ranges?|networks?)"
    r"|ip(allow|deny|block)|(ip|geo)(filter|restriction)s?|(client|verify)(cert|client)s?"
)
_LONG_WORDS: Final = (
    *("whitelist", "allowlist", "blacklist", "denylist", "blocklist", "sourcerange", "ratelimit"),
    *("basicauth", "digestauth", "forwardauth", "authentication", "authorization", "modsecurity"),
    *("limitrps", "limitrpm", "limitconnections", "authurl", "authtype", "authsecret"),
    *("forcesslredirect", "middleware"),
)
"""These also count with one typing error, which includes a plural."""
_PROXY_WORDS: Final = re.compile(
    r"plugins?|polic(y|ies)|snippets?|passthrough|owasp|filters?|login|password|security|crowdsec"
    r"|authenticated|tlsoptions|secureverify|serverca|config(backend|frontend)|limitrequests?"
    r"|proxyssl(secret|verify)|(app)?protect|accesscontrol|satisfy"
)
_PROXY: Final = re.compile(
    r"ingress|nginx|haproxy|traefik|kong|apisix|contour|pomerium|router|envoy|skipper|zalando"
    r"|ambassador|caddy|higress|bunkerweb|ngrok"
)
_DESCRIBING: Final = re.compile(
    r"checksum|(.*\.)?(gethomepage\.dev|hajimari\.io|stakater\.com|gatus\.io|home-operations\.com"
    r"|prometheus\.io|cert-manager\.io|argoproj\.io|fluxcd\.io|helm\.sh|kyverno\.io"
    r"|external-dns\.alpha\.kubernetes\.io|kubectl\.kubernetes\.io|datadoghq\.com)"
)
"""The prefixes of programs that read an object and handle none of its requests."""
_HARMLESS: Final = re.compile(
    r"auth-(realm|cache-.*|keepalive.*|always-set-cookie|method|request-redirect|secret-type"
    r"|ca-secret|signin-redirect-param|tls-(verify-depth|error-page|pass-.*))"
    r"|limit-(white|allow)list|global-rate-limit-.*|modsecurity-transaction-id|satisfy"
    r"|proxy-ssl-verify-depth|allow-snippet-annotations|(.*-)?(ssl|security|negotiation)-policy"
    r"|.*(load-?balanc\w*|lb|retry|referrer)[-_.]?policy|cors-.*"
)
"""Names that only tune a protection which another key asks for, or that resemble one."""
_NGINX_SNIPPET: Final = re.compile(r"nginx\.[a-z.]+/(configuration|server|location)-snippets?")
_LOGIN_SWITCH: Final = re.compile(
    r"(o?auth2?|oauth2-proxy|authelia|authentik|sso)\.[^/]*/(enabled?|required|protect(ed)?)"
)
_ENTRY_POINTS: Final = re.compile(r"(.*[.-])?entry-?points", re.IGNORECASE)
PLAIN_ENTRY_POINTS: Final = frozenset({"web", "http"})
SECURE_ENTRY_POINTS: Final = frozenset({"websecure", "https"})


def protecting_keys(annotations: Mapping[str, str]) -> list[str]:
    """Return the keys that ask for a protection, without those that `IGNORE` lists."""
    ignored = input_validation.split_list(annotations.get(IGNORE, ""))
    return [
        key
        for key, value in sorted(annotations.items())
        if key not in ignored and asks_for_protection(key, value)
    ]


def asks_for_protection(key: str, value: str) -> bool:
    """Tell whether to ignore `key` could let in a client that its author meant to keep out."""
    value = value.strip()
    if names_entry_points(key):  # those of other names may be meant for the LAN only
        names = set(input_validation.split_list(value))
        return bool(names) and names.isdisjoint(PLAIN_ENTRY_POINTS | SECURE_ENTRY_POINTS)
    if not value:  # a template's variable was not set, and an empty list must not allow all
        return bool(re.search("list|range", key, re.IGNORECASE)) and _names_protection(key)
    if _NGINX_SNIPPET.fullmatch(key) and only_tunes(value):
        return False
    is_off = input_validation.is_off(value) or value.lower() in ("none", "disabled")
    return not is_off and _names_protection(key)


def names_entry_points(key: str) -> bool:
    """Tell whether `key` lists the entry points of one of Traefik's routers."""
    return bool(_ENTRY_POINTS.fullmatch(key.rpartition("/")[2]) and _PROXY.search(key))


def is_login_switch(key: str) -> bool:
    """Tell whether `key` is like `auth.home.arpa/enabled`, for which a webhook adds a login."""
    return bool(_LOGIN_SWITCH.fullmatch(key))


def describe_unsupported(keys: list[str], of: str = "") -> str:
    """Say that `keys` close a route; `of` names their object, if that is not the route itself."""
    listed = ", ".join(keys[:5]) + (" and others" if keys[5:] else "")
    if of:
        return (
            f"{listed} of {of} asks for a protection that is not supported there; protect the "
            f"routes themselves and remove it, or list it in {IGNORE} of that object"
        )
    return f"{listed} is not supported; if it protects nothing, list it in the annotation {IGNORE}"


def why_closed_by(of: str, annotations: Mapping[str, str]) -> str:
    """Return why the object `of`, which enforces no key, closes its routes; "" if it does not."""
    keys = protecting_keys(annotations)
    return describe_unsupported(keys, of) if keys else ""


@functools.lru_cache(maxsize=4096)  # each change translates many objects again
def _names_protection(key: str) -> bool:
    prefix, _, name = key[:320].rpartition("/")
    if _DESCRIBING.fullmatch(prefix) or _HARMLESS.fullmatch(name):
        return False
    if is_login_switch(key):
        return True
    is_for_proxy = _PROXY.search(prefix or re.split("[._]", name)[0])
    return any(
        _WORDS.fullmatch(word)
        or (is_for_proxy and _PROXY_WORDS.fullmatch(word))
        or any(each in word or _is_within_one_error(word, each) for each in _LONG_WORDS)
        for word in _words_and_compounds(name)
    )


def _words_and_compounds(name: str) -> Iterator[str]:
    """Yield `ip`, `ipwhite`, `ipwhitelist`, `white` and so on for `ip_whiteList`."""
    words = [each.lower() for each in re.findall("[A-Z]?[a-z0-9]+|[A-Z]+(?![a-z])", name)]
    for start in range(len(words)):
        for end in range(start + 1, min(start + 3, len(words)) + 1):
            yield "".join(words[start:end])


def _is_within_one_error(text: str, word: str) -> bool:
    """Tell whether at most one letter is added, missing, wrong, or swapped with the next."""
    if abs(len(text) - len(word)) > 1:
        return False
    pairs = enumerate(zip(text, word, strict=False))
    at = next((n for n, (a, b) in pairs if a != b), min(len(text), len(word)))
    text = text[at:]
    word = word[at:]
    is_swapped = text[:2] == word[:2][::-1] and text[2:] == word[2:]
    return is_swapped or text[1:] in (word, word[1:]) or text == word[1:]
