"""`wherry why` names each object, key and port that a reference leads to in vain."""

from typing import Any

import pytest
import yaml

from support.controllers.why_reader import MemoryReader
from wherry.api import kinds
from wherry.api.kinds import INGRESS, Kind
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.missing_references import explain_missing_references
from wherry.explain.reader import CachedReader

THERE = """
- {apiVersion: v1, kind: Service, metadata: {name: web, namespace: a}, spec: {ports: [{name: http, port: 80}]}}
- {apiVersion: v1, kind: Secret, metadata: {name: login, namespace: a}, data: {user: c2VjcmV0}}
- {apiVersion: v1, kind: Secret, metadata: {name: wildcard, namespace: b}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: a}, binaryData: {logo: ""}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: old, namespace: a}, spec: {storageClassName: nfs}}
"""  # noqa: E501
KINDS = {kind.kind: kind for kind in kinds.KINDS} | {
    "Certificate": Kind("cert-manager.io", "v1", "Certificate", "certificates"),
    "HTTPRoute": Kind("gateway.networking.k8s.io", "v1", "HTTPRoute", "httproutes"),
}
POD = """{runtimeClassName: nvidia, containers: [{envFrom: [{secretRef: {name: x, optional: true}}],
  env: [{valueFrom: {secretKeyRef: {name: login, key: user}}}, {valueFrom: {secretKeyRef: {name: login, key: pass}}}]}],
  volumes: [{configMap: {name: settings, items: [{key: logo}, {key: ini}]}}, {persistentVolumeClaim: {claimName: data}}]}"""  # noqa: E501
OF_POD = [
    "runtimeclass/nvidia does not exist",
    "secret/login has no key pass",
    "configmap/settings has no key ini",
    "persistentvolumeclaim/data does not exist in namespace a",
]


def made(kind: Kind, text: str) -> dict[str, Any]:
    obj = yaml.safe_load(text)
    meta = {"name": "x", "namespace": "a", **obj.get("metadata", {})}
    return obj | {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta}


@pytest.mark.parametrize(
    ("kind", "text", "said"),
    [
        ("Pod", f"spec: {POD}", OF_POD),
        ("CronJob", f"spec: {{jobTemplate: {{spec: {{template: {{spec: {POD}}}}}}}}}", OF_POD),
        (
            "Pod",
            "spec: {volumes: [{persistentVolumeClaim: {claimName: old}}]}",
            ["persistentvolumeclaim/old needs StorageClass nfs, which does not exist"],
        ),
        (
            "StatefulSet",
            (
                "spec: {serviceName: web, volumeClaimTemplates: [{spec: {storageClassName: "
                "longhorn}}]}"
            ),
            ["storageclass/longhorn does not exist"],
        ),
        (
            "RoleBinding",
            (
                "{roleRef: {kind: Role, name: r}, subjects: [{kind: User, name: u}, {kind: "
                "ServiceAccount, name: s, namespace: b}]}"
            ),
            [
                "role/r does not exist in namespace a",
                "serviceaccount/s does not exist in namespace b",
            ],
        ),
        (
            "HorizontalPodAutoscaler",
            "spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: d}}",
            ["deployment/d does not exist in namespace a"],
        ),
        (
            "HorizontalPodAutoscaler",
            "spec: {scaleTargetRef: {apiVersion: other.example/v1, kind: StatefulSet, name: d}}",
            [],
        ),
        (
            "Service",
            "spec: {externalName: traefik.kube-system.svc.cluster.local}",
            ["service/traefik does not exist in namespace kube-system"],
        ),
        (
            "Certificate",
            "spec: {issuerRef: {kind: ClusterIssuer, name: acme}}",
            ["clusterissuer/acme does not exist"],
        ),
        (
            "HTTPRoute",
            (
                "spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: web, port: "
                "80}, {name: web, port: 81}]}]}"
            ),
            ["gateway/g does not exist in namespace a", "service/web has no port 81"],
        ),
        ("HTTPRoute", "spec: {parentRefs: [1, {name: 2}], rules: {backendRefs: 3}}", []),
    ],
)
def test_dangling_references_are_reported(kind: str, text: str, said: list[str]) -> None:
    reader = CachedReader(MemoryReader(yaml.safe_load(THERE)))
    found = explain_missing_references(KINDS[kind], made(KINDS[kind], text), reader)
    assert [f"{each.kubectl_name} {each.cause.partition(', but')[0]}" for each in found] == said


def test_an_ingress_is_explained_as_far_as_the_user_may_read() -> None:
    ingress = """
    metadata: {annotations: {cert-manager.io/issuer: acme}}
    spec:
      tls: [{secretName: wildcard}]
      rules: [{http: {paths: [{backend: {service: {name: webb}}}, {backend: {service: {name: web, port: {name: https}}}}]}}]
    """  # noqa: E501
    objects = [*yaml.safe_load(THERE), made(INGRESS, ingress)]
    text = format_text(
        explain_with_evidence(INGRESS, "x", "a", CachedReader(MemoryReader(objects)))
    )
    lines = [line for line in text.splitlines() if not line.startswith(("  ", "ingress/x"))]
    assert text.startswith("ingress/x is served by no controller: the cluster has no IngressClass.")
    assert lines[1:9] == [
        "service/webb does not exist in namespace a: requests for it fail.",
        "The field spec.rules[0].http.paths[0].backend.service.name refers to it.",
        "What helps: create it, or use service/web.",
        (
            "service/web has no port https, but spec.rules[0].http.paths[1].backend.service.port "
            "refers to it: requests for it fail."
        ),
        "What helps: use the Service's port, 80.",
        "secret/wildcard does not exist in namespace a: HTTPS uses the default certificate.",
        "The field spec.tls[0].secretName refers to it.",
        (
            "What helps: create it here: there is one in namespace b, which cannot be used from "
            "another."
        ),
    ]
    assert "issuer/acme does not exist" in text
    blind = CachedReader(MemoryReader(objects, forbidden=("Secret",)))
    assert "wildcard" not in format_text(explain_with_evidence(INGRESS, "x", "a", blind))
