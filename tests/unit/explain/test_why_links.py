"""`wherry why` follows references that are no owners, and reads states that are no conditions."""

import base64
import json
from typing import Any

import pytest

from support.controllers import why_managed as m
from support.controllers import why_objects as o
from support.controllers.why_questions import autoscaler, ingress, job, made, service, workload
from wherry.explain.answer_format import format_text
from wherry.explain.problem_scan import format_survey, run_survey

Json = dict[str, Any]
WEB = o.running("web", "10.244.2.7", "a", 8080)
CRASHING = o.stuck(WEB, {"waiting": {"reason": "CrashLoopBackOff"}})
CORDONED = m.node("a", unschedulable=True)
USES_SECRET = o.stuck(
    o.running(
        "web",
        "10.244.2.7",
        "a",
        containers=[{"name": "main", "envFrom": [{"secretRef": {"name": "login"}}]}],
    ),
    {"waiting": {"reason": "CreateContainerConfigError", "message": 'secret "login" not found'}},
)
PULLING = o.stuck(
    o.running(
        "web", "10.244.2.7", "a", image="registry.test/web", imagePullSecrets=[{"name": "login"}]
    ),
    {"waiting": {"reason": "ErrImagePull", "message": "403 Forbidden"}},
)
ISSUING = [m.condition("Ready", "False", "DoesNotExist", age_s=60), m.condition("Issuing", "True")]
CERTIFICATE = m.custom("Certificate", "site", {"secretName": "tls"}, conditions=ISSUING)
REQUEST = m.owned(
    m.custom(
        "CertificateRequest",
        "site-1",
        conditions=[m.condition("Ready", "False", "Pending", age_s=60)],
    ),
    CERTIFICATE,
)
ORDER = m.owned(m.custom("Order", "site-1", None, "acme.example.test", state="pending"), REQUEST)
CHALLENGE = m.owned(
    m.custom(
        "Challenge",
        "site-1",
        None,
        "acme.example.test",
        state="pending",
        reason="wrong status code '404'",
    ),
    ORDER,
)
SECURE = [
    ingress("web", ingressClassName="edge", tls=[{"secretName": "tls"}])
    | {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}},
    made("IngressClass", "edge", {"controller": "k8s.io/ingress-nginx"}),
    *o.served("web", WEB),
    WEB,
]
NO_METRICS = autoscaler("web") | {
    "status": {"conditions": [m.condition("ScalingActive", "False", "FailedGetResourceMetric")]}
}
METRICS = made(
    "APIService",
    "v1beta1.metrics.k8s.io",
    {"service": {"namespace": "shop", "name": "web", "port": 80}},
    status={"conditions": [m.condition("Available", "False", "MissingEndpoints")]},
)
TASK = made("Job", "task", job())
QUEUED = made(
    "Job", "task", job() | {"suspend": True}, {"labels": {"kueue.x-k8s.io/queue-name": "team"}}
)
UNTRUSTED = (
    'failed calling webhook "check.test": failed to call webhook: x509: '
    "certificate signed by unknown authority"
)


def login(host: str) -> Json:
    config = base64.b64encode(json.dumps({"auths": {host: {"auth": "c2VjcmV0"}}}).encode()).decode()
    return made(
        "Secret", "login", type="kubernetes.io/dockerconfigjson", data={".dockerconfigjson": config}
    )


def budget(name: str = "keep", **status: int) -> Json:
    counts = {"currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1} | status
    return made(
        "PodDisruptionBudget", name, {"selector": {"matchLabels": {"app": "web"}}}, status=counts
    )


def webhook(**more: Any) -> Json:
    hook = {
        "name": "check.test",
        "clientConfig": {"service": {"namespace": "shop", "name": "web", "port": 80}},
        "rules": [{"apiGroups": ["batch"], "operations": ["UPDATE"], "resources": ["jobs/status"]}],
    }
    return made("ValidatingWebhookConfiguration", "check", webhooks=[hook | more])


def with_spare_port() -> list[Json]:
    front, endpoints = o.served("web", WEB)
    front["spec"]["ports"] = [
        {"name": "spare", "port": 8008},
        {"name": "", "port": 80, "targetPort": 8080},
    ]
    endpoints["ports"].append({"name": "spare", "port": 8008})
    return [front, endpoints, WEB]


def request(*conditions: Json) -> Json:
    body = made(
        "CertificateSigningRequest",
        "minio",
        {"signerName": "example.test/ca"},
        status={"conditions": conditions},
    )
    return body | {"apiVersion": "certificates.k8s.io/v1"}


def terminating(*groups: str) -> Json:
    message = ", ".join(f"{each}/v1: stale GroupVersion discovery: {each}/v1" for each in groups)
    status = {"conditions": [m.condition("NamespaceDeletionDiscoveryFailure", "True", "", message)]}
    return made("Namespace", "shop", meta={"deletionTimestamp": o.LONG_AGO}, status=status)


def api(group: str, backend: str) -> Json:
    return made(
        "APIService", f"v1.{group}", {"service": {"namespace": "shop", "name": backend, "port": 80}}
    )


# The first object is asked about. Then come the state, and words of the answer's first line.
CASES: dict[str, tuple[list[Json], str, str]] = {
    "a source that fails": (
        [
            m.failing(
                "Release",
                "shop",
                "no artifact",
                {"chart": {"sourceRef": {"kind": "Repository", "name": "charts"}}},
            ),
            m.failing("Repository", "charts", "authentication required"),
        ],
        "broken",
        "repository/charts is not ready: Ready is False: authentication required",
    ),
    "a reference whose kind is in its field": (
        [
            m.failing("Export", "shop", "no store", {"storeRef": {"name": "vault"}}),
            m.failing("Store", "vault", "sealed"),
        ],
        "broken",
        "store/vault",
    ),
    "a dependency": (
        [
            m.failing("Release", "shop", "waits", {"dependsOn": [{"name": "db"}]}),
            m.failing("Release", "db", "timeout"),
        ],
        "broken",
        "release/db",
    ),
    "two that depend on each other": (
        [
            m.failing("Release", "shop", "waits", {"dependsOn": [{"name": "db"}]}),
            m.failing("Release", "db", "waits", {"dependsOn": [{"name": "shop"}]}),
        ],
        "broken",
        "release/db",
    ),
    "a Secret that the status misses": (
        [
            m.failing(
                "Repository", "charts", "secret 'git' not found", {"secretRef": {"name": "git"}}
            )
        ],
        "broken",
        "secret/git does not exist",
    ),
    "a Secret that may be an output": (
        [m.failing("Bucket", "files", "quota exceeded", {"writeToSecretRef": {"name": "keys"}})],
        "broken",
        "quota exceeded",
    ),
    "a deployer's unhealthy workload": (
        [
            m.custom(
                "Application",
                "shop",
                health={"status": "Degraded"},
                resources=[
                    {"group": "apps", "kind": "Deployment", "name": "web", "namespace": "shop"}
                ],
            ),
            workload("web", serviceAccountName="gone"),
        ],
        "broken",
        "serviceaccount/gone",
    ),
    "a Secret's maker": (
        [
            USES_SECRET,
            m.node("a"),
            m.failing("ExternalSecret", "sync", "no such key", {"target": {"name": "login"}}),
        ],
        "broken",
        "externalsecret/sync",
    ),
    "a maker of the Secret's name": (
        [USES_SECRET, m.node("a"), m.failing("SealedSecret", "login", "no key could decrypt")],
        "broken",
        "no key could decrypt",
    ),
    "from an Ingress to a Challenge": (
        [*SECURE, CERTIFICATE, REQUEST, ORDER, CHALLENGE],
        "broken",
        "challenge/site-1 has state pending: wrong status code '404'",
    ),
    "a certificate that is being issued": ([*SECURE, CERTIFICATE], "waiting", "certificate/site"),
    "an autoscaler's metrics server": (
        [NO_METRICS, workload("web"), METRICS, service("web", 80, 8080), CRASHING, m.node("a")],
        "broken",
        "pod/web is not ready",
    ),
    "an error field": (
        [m.custom("Snapshot", "nightly", readyToUse=False, error={"message": "not a CSI volume"})],
        "broken",
        "not a CSI volume",
    ),
    "a snapshot under way": (
        [m.custom("Snapshot", "nightly", readyToUse=False)],
        "waiting",
        "readyToUse is false",
    ),
    "a state word": (
        [m.custom("Backup", "nightly", phase="PartiallyFailed")],
        "broken",
        "PartiallyFailed",
    ),
    "no traffic": (
        [
            m.custom(
                "Scaler",
                "web",
                conditions=[
                    m.condition("Ready", "False", "NoTraffic"),
                    m.condition("Active", "False", "NoTraffic"),
                ],
            )
        ],
        "fine",
        "is idle",
    ),
    "an inactive queue": (
        [m.custom("Queue", "team", conditions=[m.condition("Active", "False", "FlavorNotFound")])],
        "broken",
        "FlavorNotFound",
    ),
    "a suspended object": (
        [m.custom("Release", "shop", {"suspend": True})],
        "fine",
        "spec.suspend is true",
    ),
    "a status of any shape": (
        [
            m.custom(
                "Odd",
                "one",
                {"aRef": [1, {"name": 2}], "dependsOn": "x"},
                phase="Failed",
                health=[1],
                resources=[None],
                error=3,
            )
        ],
        "broken",
        "Failed",
    ),
    "a part that has failed": (
        [
            m.custom(
                "Certificate",
                "site",
                certificateStatus="Provisioning",
                domains=[{"domain": "a.test", "status": "FailedNotVisible"}],
            )
        ],
        "broken",
        "FailedNotVisible",
    ),
    "a Job's place in a queue": (
        [
            QUEUED,
            m.owned(
                m.custom(
                    "Workload",
                    "job-task",
                    conditions=[
                        m.condition(
                            "QuotaReserved",
                            "False",
                            "Inadmissible",
                            "LocalQueue team doesn't exist",
                        )
                    ],
                ),
                QUEUED,
            ),
        ],
        "broken",
        "LocalQueue team doesn't exist",
    ),
    "a refused login": (
        [PULLING, m.node("a"), login("https://registry.test/v1/")],
        "broken",
        "cannot pull",
    ),
    "a budget that never gives way": (
        [CORDONED, WEB, budget()],
        "broken",
        "poddisruptionbudget/keep allows no eviction",
    ),
    "a budget that waits for a pod": (
        [CORDONED, WEB, budget(expectedPods=2)],
        "waiting",
        "poddisruptionbudget/keep",
    ),
    "two budgets of a pod": (
        [CORDONED, WEB, budget(disruptionsAllowed=1), budget("other", disruptionsAllowed=1)],
        "broken",
        "keep and other",
    ),
    "a budget far from the drain": (
        [budget(), WEB, m.node("a"), m.node("b", unschedulable=True)],
        "hint",
        "allows no eviction",
    ),
    "a webhook's spare port": ([webhook(), *with_spare_port()], "fine", "exists"),
    "a webhook that is not trusted": (
        [webhook(), *o.served("web", WEB), WEB, TASK, m.event(TASK, "FailedCreate", UNTRUSTED)],
        "broken",
        "does not trust its server's certificate",
    ),
    "a webhook that is trusted again": (
        [
            webhook(),
            *o.served("web", WEB),
            WEB,
            TASK,
            m.event(TASK, "FailedCreate", UNTRUSTED),
            m.event(TASK, "SuccessfulCreate", "", normal=True, age_s=5),
        ],
        "fine",
        "exists",
    ),
    "a leftover webhook that is ignored": (
        [webhook(failurePolicy="Ignore")],
        "hint",
        "service/web does not exist",
    ),
    "a Job whose writes a webhook refuses": (
        [
            TASK,
            webhook(),
            made("Namespace", "shop"),
            service("web", 80, 8080),
            CRASHING,
            m.node("a"),
        ],
        "broken",
        "pod/web is not ready",
    ),
    "a request that nobody signs": (
        [request(m.condition("Approved", "True"))],
        "broken",
        "example.test/ca has not signed it",
    ),
    "a request that nobody approves": ([request()], "hint", "waits for approval"),
}


@pytest.mark.parametrize(("objects", "state", "says"), CASES.values(), ids=CASES)
def test_state_and_summary_line_follow_references_between_objects(
    objects: list[Json], state: str, says: str
) -> None:
    answer = m.why(objects)
    text = format_text(answer)
    assert answer.state == state, text
    assert says in text.splitlines()[0], text
    found = run_survey(m.cluster(objects))
    assert "cannot be" not in " ".join(found.unchecked)
    if state == "broken":
        assert says in format_survey(found, "")


def test_blocked_drain_does_not_suggest_uncordon() -> None:
    assert "uncordon" not in format_text(m.why([CORDONED, WEB, budget()]))


@pytest.mark.parametrize(
    ("host", "remedy"),
    [
        ("https://registry.test/v1/", "renew the login in secret/login"),
        ("other.test", "add a login for registry.test to secret/login"),
    ],
)
def test_unauthorized_pull_names_the_existing_pull_secret(host: str, remedy: str) -> None:
    text = format_text(m.why([PULLING, m.node("a"), login(host)]))
    assert remedy in text
    assert "other.test" not in text  # that is a value of the Secret


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (
            "x509: certificate signed by unknown authority",
            "set clientConfig.caBundle in validatingwebhookconfiguration/check",
        ),
        ("x509: certificate has expired or is not yet valid", "renew the certificate"),
        ("x509: certificate is valid for a, not b", "SERVICE.NAMESPACE.svc"),
        ("context deadline exceeded", "firewall"),
        ("the server could not find the requested resource", "port and path"),
    ],
)
def test_the_remedy_follows_from_how_a_webhook_fails(error: str, remedy: str) -> None:
    refusal = m.event(TASK, "FailedCreate", f'failed calling webhook "check.test": {error}')
    assert remedy in m.why([TASK, refusal, webhook(), *o.served("web", WEB), WEB]).helps


def test_only_the_api_service_whose_service_is_gone_gets_a_delete_command() -> None:
    objects = [
        terminating("a.test", "b.test"),
        api("a.test", "gone"),
        api("b.test", "web"),
        service("web"),
    ]
    answer = m.why(objects)
    assert answer.fix is not None
    assert [each.about.name for each in answer.fix.writes] == ["v1.a.test"]
    assert "repair the server of apiservice/v1.b.test" in answer.helps


def test_forbidden_resources_are_listed_as_unchecked() -> None:
    objects = [USES_SECRET, m.node("a"), m.failing("Repository", "charts", "no login")]
    assert "secrets in shop" in " ".join(m.why(objects, forbidden=("Secret",)).unchecked)
    for kind, named in (
        ("Repository", "repositorys"),
        ("CustomResourceDefinition", "customresourcedefinitions"),
    ):
        text = format_survey(run_survey(m.cluster(objects, (kind,)), "shop"), "shop")
        assert named in text.splitlines()[-1]
