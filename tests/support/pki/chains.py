"""Generates servers' chains: a valid one with up to three intermediates, then a few changes."""

import ssl
from dataclasses import dataclass, replace
from random import Random

from support.pki import drafts as d

HOSTS = (
    *[d.HOST] * 5,
    "127.0.0.1",
    "127.0.0.1",
    "::1",
    "HOOK.example.svc",
    f"{d.HOST}.",
    "a_b.svc",
)
NAMES = (
    *(d.HOST, "Hook.Example.SVC", f"{d.HOST}.", f"{d.HOST}\0.test", f"a.{d.HOST}", "example.svc"),
    *(
        "*.example.svc",
        "*.svc",
        "*.*.svc",
        "h*.example.svc",
        "hook.*.svc",
        "*",
        "",
        "a..b",
        "ä.svc",
    ),
    *("127.0.0.1", "127.0.0.2", "::1", "::ffff:127.0.0.1", "dns:127.0.0.1", "10.0.0.0/255.0.0.0"),
    *("email:a@example.svc", "email:b@sub.example.svc", "email:nobody", 'email:"a b"@example.svc'),
    *("uri:spiffe://example.svc/a", "uri:https://u@a.example.svc:1/", "uri:urn:a:b", "dir:server"),
    *("uri:https://127.0.0.1/", "uri:https://a b/", "uri:https://a./", "uri::a", "uri:a://b/%zz"),
)
SUBTREES = 4 * (
    *("svc", ".svc", "example.svc", ".example.svc", "EXAMPLE.svc", "ample.svc", "b.example.svc"),
    *(d.HOST, f".{d.HOST}", "", "test", "dir:server", "dir:other", "::/::", "0.0.0.0/0.0.0.0"),
    *("127.0.0.0/255.0.0.0", "127.0.0.9/255.0.0.0", "10.0.0.0/255.0.0.0"),
    *("email:example.svc", "email:.example.svc", "email:a@example.svc"),
    *("uri:example.svc", "uri:.example.svc", "uri:test"),
)
SUBTREES += (".", "svc.", "127.0.0.0/255.0.255.0", "email:@", "uri:127.0.0.1")  # malformed
KEYS = (
    "RSA1024",
    "RSA2048",
    "SECP224R1",
    "SECP384R1",
    "SECP521R1",
    "SECP256K1",
    "Ed25519",
    "Ed448",
)
USAGES = (d.SERVER, d.CLIENT, d.ANY_USAGE, "2.16.840.1.113730.4.1", "1.2.3")
POLICIES = ("1.2.1", "1.2.2", "2.5.29.32.0")
OTHER_EXTENSIONS = {
    "1.2.3.4": d.NULL,
    "2.16.840.1.113730.1.1": d.SIGNS_DATA,  # as Netscape's certificate type: for clients
    "1.3.6.1.5.5.7.1.1": d.sequence(d.sequence(d.oid("1.2.3"), d.general_name("uri:urn:a"))),
    "2.5.29.31": d.sequence(
        d.sequence(d.tagged(0xA0, d.tagged(0xA0, d.general_name("uri:urn:a"))))
    ),
    "2.5.29.18": d.names("issuer.test"),
}
BUNDLE_EDITS = (
    (b"\n", b"\r\n"),
    (b"\n", b" \t\n"),
    (b"\n", b"\n  "),
    (b"\n", b"\r"),
    (b"-----BEGIN", "# Prüfung\n-----BEGIN".encode()),
    (b"-----BEGIN", b"\xef\xbb\xbf-----BEGIN"),
    (b"-----BEGIN", b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n-----BEGIN"),
    (b"-----BEGIN", b"-----BEGIN CERTIFICATE-----\nAAAA\n-----BEGIN"),
    (b"-----\nMI", b"-----\nComment: a\n\nMI"),
    (b"-----\nMI", b"-----\n\nM I"),
    (b"\n-----END", b"=\n-----END"),
    (b"\n-----END", b"-----END"),
    (b"END CERTIFICATE-----\n", b"END CERTIFICATE-----"),
    (b"CERTIFICATE", b"TRUSTED CERTIFICATE"),
)


@dataclass
class Case:
    host: str
    bundle: bytes
    chain: bytes
    server: ssl.SSLContext
    changes: list


class Scene:
    """A path from the leaf to the root, what the server sends along, and what the client trusts."""

    def __init__(self, rng):
        self.rng = rng
        self.host = rng.choice(HOSTS)
        self.edit = (b"", b"")
        self.path = [d.ca()]
        for depth in range(rng.choice((0, 0, 1, 1, 2, 3))):
            self.path.insert(0, d.ca(f"ca {depth}", self.path[0]))
        self.leaf = d.leaf(self.path[0], {d.NAMES: d.names(self.host.rstrip("."))})
        self.cas = list(self.path)
        self.path.insert(0, self.leaf)
        self.sent = self.path[1:-1]
        self.trusted = self.path[-1:]

    def some(self, choices, least=0, most=2):
        return self.rng.sample(choices, self.rng.randint(least, most))

    def change_names(self, _):
        self.leaf.extensions[d.NAMES] = d.names(*self.some(NAMES, most=4))

    def add_names(self, one):
        one.extensions[d.NAMES] = d.names(self.host.rstrip("."), *self.some(NAMES))

    def use_common_name(self, _):
        self.leaf.subject = d.name(self.host)
        self.leaf.extensions[d.NAMES] = self.rng.choice((None, None, d.names("10.0.0.1")))

    def change_subject(self, one):
        odd = d.name(
            self.rng.choice(("a*&", "a_b", "ää", "x" * 72)),
            tag=self.rng.choice((12, 19, 20, 22, 30)),
        )
        one.subject = self.rng.choice((self.path[-1].subject, self.leaf.subject, d.name(), odd))

    def share_subject(self, _):
        subject = self.rng.choice((d.name(), d.name(d.HOST)))
        for each in self.path:
            each.subject = subject

    def respell_issuer(self, _):
        spelling = self.rng.choice((d.name("ROOT"), d.name("root", tag=19), d.name("root ")))
        self.path[-2].issuer = replace(self.path[-1], subject=spelling)

    def constrain_names(self, one):
        value = d.constraints(self.some(SUBTREES, most=3), self.some(SUBTREES, most=1))
        self.rng.choice(self.cas).extensions[d.CONSTRAINTS] = value
        self.add_names(one)

    def exclude_under_wildcard(self, _):
        self.host = d.HOST
        self.leaf.extensions[d.NAMES] = d.names("*.example.svc")
        self.cas[0].extensions[d.CONSTRAINTS] = d.constraints((), self.some(SUBTREES[:9], 1, 1))

    def change_usages(self, one):
        one.extensions[d.USAGES] = d.sequence(*map(d.oid, self.some(USAGES)))

    def change_key_usage(self, one):
        usages = (d.SIGNS_DATA, d.SIGNS_CERTIFICATES, b"\3\1\0", b"\3\2\0\x84", b"\3\2\7\x84")
        one.extensions[d.KEY_USAGE] = self.rng.choice(usages)

    def change_ca_flag(self, one):
        values = (
            None,
            d.sequence(),
            d.sequence(d.FALSE),
            d.sequence(d.integer(0)),
            d.sequence(d.TRUE),
        )
        one.extensions[d.BASIC] = self.rng.choice(values)
        one.extensions[d.KEY_USAGE] = self.rng.choice((None, d.SIGNS_CERTIFICATES))

    def limit_path(self, _):
        value = d.sequence(d.TRUE, d.integer(self.rng.choice((-1, 0, 0, 1, 1, 2))))
        self.rng.choice(self.cas).extensions[d.BASIC] = value

    def change_dates(self, one):
        one.days = self.rng.choice(((-9, -1), (1, 9), (1, -1), (-12000, 1), (-0.1, 0.1)))

    def change_key(self, one):
        one.key = d.private_key(self.path.index(one), self.rng.choice(KEYS))

    def share_key(self, one):
        one.key = self.rng.choice(self.path).key

    def change_signature(self, one):
        one.digest = self.rng.choice(("SHA1", "SHA224", "SHA512"))
        one.pss_salt = self.rng.choice((0, 0, 32, 40))
        (one.issuer or one).key = d.private_key(1, self.rng.choice(("RSA2048", "SECP384R1")))

    def change_numbers(self, one):
        one.serial = self.rng.choice((0, 0, -5, 1 << 200))
        one.version = self.rng.choice((1, 1, 2, 3, 3, 3, 4))

    def add_key_ids(self, _):
        for each in self.path:
            each.extensions[d.KEY_ID] = d.tagged(4, self.rng.choice((b"a", b"b")))
            each.extensions[d.ISSUER_KEY_ID] = d.sequence(d.tagged(0x80, b"a"))

    def add_extension(self, one):
        one.extensions.update(self.some(list(OTHER_EXTENSIONS.items()), 1))
        self.mark_critical(one)

    def mark_critical(self, one):
        one.critical = {key: self.rng.choice((d.TRUE, d.FALSE, b"")) for key in one.extensions}

    def require_policies(self, _):
        for each in self.path:
            policies = (d.sequence(d.oid(policy)) for policy in self.some(POLICIES, 1))
            limits = (d.integer(self.rng.randrange(3), t) for t in sorted(self.some((128, 129), 1)))
            for key, chance, value in (
                (d.POLICIES, 0.9, d.sequence(*policies)),
                (d.POLICY_LIMITS, 0.6, d.sequence(*limits)),
                (d.INHIBIT_ANY, 0.3, d.integer(self.rng.randrange(2))),
                (d.MAPPINGS, 0.2, d.sequence(d.sequence(*map(d.oid, self.some(POLICIES, 2))))),
            ):
                each.extensions[key] = value if self.rng.random() < chance else None

    def reorder(self, one):
        self.sent += [one, d.ca("stranger")]
        self.rng.shuffle(self.sent)

    def drop_link(self, one):
        self.sent = [each for each in self.sent if each is not one]

    def forge_link(self, one):
        one.issuer = replace(one.issuer or one, key=d.private_key("forger"), issuer=None)
        self.sent += self.some([one.issuer], most=1)

    def add_twin(self, one):
        other = self.rng.choice(
            (
                {"key": d.private_key("twin")},
                {"days": (-9, -1)},
                {"issuer": self.rng.choice(self.cas)},
            )
        )
        twin = replace(one, extensions=dict(one.extensions), **other)
        self.rng.choice((self.sent, self.trusted)).insert(0, twin)

    def trust_another(self, one):
        self.sent += self.some(self.path[-1:], most=1)
        self.trusted = [self.rng.choice((one, one, one, d.ca("stranger")))]

    def sign_by_itself(self, _):
        self.leaf.issuer = None
        self.trusted += self.some([self.leaf], most=1)

    def flip_bit(self, one):
        one.damage = (self.rng.random() ** 0.5, 1 << self.rng.randrange(8))

    def edit_bundle(self, _):
        self.edit = self.rng.choice(BUNDLE_EDITS)


CHANGES = [each for key, each in vars(Scene).items() if not key.startswith(("_", "some"))]
CHANGES += [Scene.constrain_names] * 3 + [Scene.change_names, Scene.flip_bit, Scene.limit_path]


def generate(seed):
    """Return a case whose shape follows from `seed`; keys and signatures are new in each run."""
    rng = Random(seed)
    while True:
        scene = Scene(rng)
        changes = rng.choices(CHANGES, k=rng.choice((1, 1, 1, 2, 2, 3, 4)))
        for change in changes:
            change(scene, rng.choice(scene.path))
        signed = {each: each.sign() for each in {scene.leaf, *scene.sent, *scene.trusted}}
        chain = b"".join(signed[each] for each in (scene.leaf, *scene.sent))
        try:
            server = d.server_showing(scene.leaf, chain=chain)
        except ssl.SSLError:  # too damaged for OpenSSL to serve
            continue
        server.maximum_version = rng.choice((ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3))
        bundle = b"".join(signed[each] for each in scene.trusted).replace(*scene.edit)
        return Case(scene.host, bundle, chain, server, [each.__name__ for each in changes])
