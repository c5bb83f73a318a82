"""Client certificates of many shapes, and one `client-ca-file` for all of them."""

from dataclasses import replace

from support.pki import drafts
from support.pki.drafts import (
    ANY_USAGE,
    BASIC,
    CLIENT,
    CONSTRAINTS,
    KEY_USAGE,
    NAMES,
    SERVER,
    SIGNS_CERTIFICATES,
    SIGNS_DATA,
    TRUE,
    USAGES,
    Draft,
    ca,
    oid,
    private_key,
    sequence,
    tagged,
)

CN = "2.5.4.3"
GROUP = "2.5.4.10"
UID = "1.3.6.1.4.1.57683.2"
TRUSTED = []
"""The content of the file."""


def trusted(draft):
    TRUSTED.append(draft)
    return draft


def user(issuer, *attributes, called="ann", kind="SECP256R1", **fields):
    pairs = [*attributes, (CN, called)] if called else attributes
    parts = (tagged(0x31, sequence(oid(key), tagged(12, text.encode()))) for key, text in pairs)
    return Draft(sequence(*parts), private_key("client", kind), issuer, **fields)


def with_issuers(draft):
    return [draft, *with_issuers(draft.issuer)] if draft.issuer else [draft]


def usage(name):
    return {USAGES: sequence(oid(name))}


ROOT = trusted(ca("root"))
COMPANY = ca("company")
ISSUING = trusted(ca("issuing", COMPANY))
NO_CA = {BASIC: None, KEY_USAGE: SIGNS_CERTIFICATES}
LIMITS = {CONSTRAINTS: drafts.constraints(["example.org"])}
LIMITED = trusted(ca("limited", COMPANY, LIMITS))
LAST = trusted(ca("last", COMPANY, {BASIC: sequence(TRUE, drafts.integer(0))}))
TWINS = [trusted(ca("twin", key=private_key(f"twin {n}"))) for n in (1, 2)]

ACCEPTED = {
    "plain": [user(ROOT, (GROUP, "b"), (GROUP, "a"), extensions=usage(CLIENT))],
    "version 1": [user(ROOT, version=1)],
    "Ed25519": [user(ROOT, kind="Ed25519")],
    "sent intermediate": with_issuers(user(ca("between", ROOT)))[:2],
    "root of version 1": [user(trusted(ca("old root", version=1)))],
    "issuing CA": [user(ISSUING)],
    "issuing CA, sent with its root": with_issuers(user(ISSUING)),
    "CA below the issuing CA": with_issuers(user(ca("team", ISSUING)))[:2],
    "issuing CA of version 1": [user(trusted(ca("old issuing", COMPANY, version=1)))],
    "itself in the file": [trusted(user(COMPANY, called="pinned"))],
    "UID": [user(ROOT, (UID, "42"))],
    "system:authenticated": [user(ROOT, (GROUP, "system:authenticated"))],
    "system:unauthenticated": [user(ROOT, (GROUP, "system:unauthenticated"))],
    "system:anonymous": [user(ROOT, (GROUP, "a"), called="system:anonymous")],
    "two common names": [user(ROOT, (CN, "first"))],
    "first of two CAs with one name": [user(TWINS[0])],
    "second of two CAs with one name": [user(TWINS[1])],
    "the CA's subject": [user(ROOT, called="root")],
    "extended key usage any": [user(ROOT, extensions=usage(ANY_USAGE))],
    "keyEncipherment alone": [user(ROOT, extensions={KEY_USAGE: b"\3\2\5\x20"})],
    "dotted name under a DNS constraint": [user(LIMITED, called="ann.smith")],
    "RSA 1024": [user(ROOT, kind="RSA1024")],
}
"""By kube-apiserver."""
REFUSED = {
    "the issuing CA's root": with_issuers(user(COMPANY)),
    "the issuing CA's sibling": [*with_issuers(user(ca("sibling", COMPANY))), ISSUING],
    "the issuing CA's name": with_issuers(user(replace(ISSUING, key=private_key("other")))),
    "issued by a user": with_issuers(user(user(ISSUING, called="bob"))),
    "issuing CA without CA:TRUE": [user(trusted(ca("no CA", COMPANY, NO_CA)))],
    "the same below a trusted root": [user(trusted(ca("no CA either", ROOT, NO_CA)))],
    "issuing CA for servers": [user(trusted(ca("servers", COMPANY, usage(SERVER))))],
    "issuing CA that signs data": [user(trusted(ca("data", COMPANY, {KEY_USAGE: SIGNS_DATA})))],
    "issuing CA has expired": [user(trusted(ca("expired", COMPANY, days=(-9, -1))))],
    "issuing CA's path length": with_issuers(user(ca("too deep", LAST))),
    "issuing CA's constraint": [user(LIMITED, extensions={NAMES: drafts.names("example.com")})],
    "issuing CA with SHA-224": [user(ISSUING, digest="SHA224")],
    "root without CA:TRUE": [user(trusted(ca("no root", None, NO_CA)))],
    "root for servers": [user(trusted(ca("server root", None, usage(SERVER))))],
    "CA for servers below a trusted root": [user(trusted(ca("web", ROOT, usage(SERVER))))],
    "SHA-224": [user(ROOT, digest="SHA224")],
    "SHA-1": [user(ROOT, digest="SHA1")],
    "expired": [user(ROOT, days=(-9, -1))],
    "for servers": [user(ROOT, extensions=usage(SERVER))],
    "no common name": [user(ROOT, (GROUP, "system:masters"), called="")],
    "two UIDs": [user(ROOT, (UID, "1"), (UID, "2"))],
    "empty UID": [user(ROOT, (UID, ""))],
}
