"""Stories of ServiceAccounts, roles, certificates and admission policies."""

from base64 import b64encode
from collections.abc import Iterator
from random import Random

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import (
    Step,
    create,
    delete,
    patch,
)
from comparelib.controllers.stories.parts import (
    flip,
    optional,
    weighted,
)


def accounts(rng: Random) -> Iterator[Step]:
    yield create("ServiceAccount", "robot")
    for number in range(5):
        account = rng.choice(("robot", "default"))
        metadata = {"annotations": {"kubernetes.io/service-account.name": account}}
        yield weighted(
            rng,
            (
                3,
                create(
                    "Secret", f"token{number}", metadata, type="kubernetes.io/service-account-token"
                ),
            ),
            (1, patch("Secret", number, data={rng.choice(("token", "ca.crt", "namespace")): None})),
            (2, delete("ServiceAccount", account)),
            (1, delete("ConfigMap", "kube-root-ca.crt")),
            (1, patch("ConfigMap", "kube-root-ca.crt", data={rng.choice(("ca.crt", "more")): "x"})),
        )


def roles(rng: Random) -> Iterator[Step]:
    selectors = [{"matchLabels": {STORY: value}} for value in rng.sample("ab", rng.choice((1, 2)))]
    yield create("ClusterRole", STORY, aggregationRule={"clusterRoleSelectors": selectors})
    for number in range(6):
        rule = {
            "apiGroups": [""],
            "resources": [rng.choice(("pods", "secrets"))],
            "verbs": [rng.choice(("get", "list"))],
        }
        metadata = {"labels": {STORY: rng.choice("ab")}}
        earlier = f"STORY-{rng.randint(0, number)}"
        yield weighted(
            rng,
            (3, create("ClusterRole", f"STORY-{number}", metadata, rules=[rule])),
            (1, patch("ClusterRole", earlier, metadata=metadata)),
            (1, delete("ClusterRole", earlier)),
        )


def _signing_request(subject: str) -> str:
    builder = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string(subject))
    request = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return b64encode(request.public_bytes(serialization.Encoding.PEM)).decode()


def certificates(rng: Random) -> Iterator[Step]:
    signers = (
        "kubernetes.io/kube-apiserver-client",
        "kubernetes.io/kube-apiserver-client",
        "kubernetes.io/kubelet-serving",
        "example.com/other",
    )
    for name in ("STORY-a", "STORY-b"):
        spec = {
            "request": _signing_request(rng.choice(("CN=ann", "CN=system:node:a,O=system:nodes"))),
            "signerName": rng.choice(signers),
            "usages": ["digital signature", rng.choice(("client auth", "server auth"))],
            **optional(rng, expirationSeconds=[3600]),
        }
        verdict = {"type": "Approved" if flip(rng, 0.8) else "Denied", "status": "True"}
        yield create("CertificateSigningRequest", name, spec=spec)
        yield patch(
            "CertificateSigningRequest", name, "/approval", status={"conditions": [verdict]}
        )


def policies(rng: Random) -> Iterator[Step]:
    expressions = (
        "true",
        "object.spec.replicas > 1",
        "object.spec.missing == 1",
        "object.spec.replicas > '1'",
    )
    first, second = ([{"expression": each}] for each in rng.sample(expressions, 2))
    rule = {
        "apiGroups": ["apps"],
        "apiVersions": ["v1"],
        "operations": ["CREATE"],
        "resources": [rng.choice(("deployments", "daemonsets", "*"))],
    }
    yield create(
        "ValidatingAdmissionPolicy",
        STORY,
        spec={"matchConstraints": {"resourceRules": [rule]}, "validations": first},
    )
    yield patch("ValidatingAdmissionPolicy", STORY, spec={"validations": second})
