"""What `wherry why` says about the certificates of an Ingress."""

import pytest

from support.controllers.why_reader import MemoryReader
from wherry.api.kinds import INGRESS
from wherry.explain.acme import check_certificates
from wherry.explain.reader import CachedReader

WEB = {
    "metadata": {
        "name": "web",
        "namespace": "a",
        "annotations": {"cert-manager.io/cluster-issuer": "ca"},
    },
    "spec": {"tls": [{"secretName": "s"}]},
}
THEIRS = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "d"},
    "spec": {"template": {"spec": {"containers": [{"image": "x/cert-manager-controller:v1"}]}}},
}


def record(ready, failed):
    conditions = [
        {"type": "Ready", "status": str(ready), "message": "it ends soon"},
        {"type": "Failed", "status": str(failed), "message": "refused; wait; or not"},
    ]
    return {
        "apiVersion": "acme.wherry.io/v1",
        "kind": "ManagedCertificate",
        "metadata": {"name": "s", "namespace": "a"},
        "status": {"conditions": conditions, "remedy": "wait; or not"},
    }


@pytest.mark.parametrize(
    ("objects", "said"),
    [
        ([], [("broken", "NoCertificateController")]),
        ([THEIRS], []),
        ([record(ready=False, failed=False)], [("waiting", "CertificateOrdered")]),
        ([record(ready=True, failed=True)], [("broken", "CertificateNotIssued")]),
        ([record(ready=True, failed=False)], []),
    ],
)
def test_ingress_certificate_state_and_reason_are_reported(objects, said):
    found = check_certificates(INGRESS, WEB, CachedReader(MemoryReader(objects)))
    assert [(each.state, each.reason) for each in found] == said


def test_certificate_failure_reports_cause_and_remedy_separately() -> None:
    reader = CachedReader(MemoryReader([record(ready=True, failed=True)]))
    (found,) = check_certificates(INGRESS, WEB, reader)
    assert (found.cause.endswith(": refused"), found.helps) == (True, "wait; or not")
