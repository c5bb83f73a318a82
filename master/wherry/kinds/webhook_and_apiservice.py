"""Defaults, validation and columns of admission webhook configurations and APIService."""

from typing import ClassVar
from urllib.parse import urlsplit

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.admission_rule import (
    CONDITIONS,
    MATCH_POLICY,
    RULE,
    RULE_ROWS,
    SELECTORS,
)
from wherry.kinds.columns import Obj, build_columns, condition_of, count_cell
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import NOTHING, Defaults
from wherry.kinds.rules.formats import PORT_RANGE
from wherry.kinds.rules.validation_table import (
    LABEL_1035,
    NUMBER,
    REQUIRED,
    STRUCT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Check,
    Required,
    RuleTable,
    one_of,
    prefix_rows,
)
from wherry.kinds.strategy import Strategy

_REVIEWS = ("v1", "v1beta1")
_LOCAL = {
    "type": "Available",
    "status": "True",
    "reason": "Local",
    "message": "Local APIServices are always available",
}
_FORM = "; desired format: https://host[/path]"


def _check_webhook_name(path: str, name: str) -> list[Cause]:
    if reasons := names.dns1123_subdomain_errors(name):
        return [fields.invalid(path, name, ",".join(reasons))]
    detail = "should be a domain with at least three segments separated by dots"
    return [] if name.count(".") >= 2 else [fields.invalid(path, name, detail)]


def _check_timeout(path: str, seconds: int) -> list[Cause]:
    detail = "the timeout value must be between 1 and 30 seconds"
    return [] if 1 <= seconds <= 30 else [fields.invalid(path, seconds, detail)]


def check_review_versions(path: str, versions: list[str]) -> list[Cause]:
    """Check a webhook's list of review versions: unique, and at least one that is supported."""
    wrong: list[Cause] = []
    for index, version in enumerate(versions):
        at = f"{path}[{index}]"
        if version in versions[:index]:
            wrong.append(fields.invalid(at, version, "duplicate version"))
        else:
            wrong += names.check(at, version, names.dns1035_label_errors)
    if not set(versions) & set(_REVIEWS):
        detail = f"must include at least one of {', '.join(_REVIEWS)}"
        wrong.append(fields.invalid(path, versions, detail))
    return wrong


def _check_port(path: str, port: int) -> list[Cause]:
    detail = f"port is not valid: {PORT_RANGE}"
    return [] if 1 <= port <= 65535 else [fields.invalid(path, port, detail)]


def _check_url(path: str, text: str) -> list[Cause]:
    try:
        url = urlsplit(text)
    except ValueError as error:
        return [fields.required(path, f"url must be a valid URL: {error}{_FORM}")]
    user, at, host = url.netloc.rpartition("@")
    parts = (
        (url.scheme, url.scheme != "https", f"'https' is the only allowed URL scheme{_FORM}"),
        (host, not host, f"host must be specified{_FORM}"),
        (user, bool(at), "user information is not permitted in the URL"),
        (url.fragment, bool(url.fragment), "fragments are not permitted in the URL"),
        (url.query, bool(url.query), "query parameters are not permitted in the URL"),
    )
    return [fields.invalid(path, part, detail) for part, bad, detail in parts if bad]


def _check_url_path(path: str, text: str) -> list[Cause]:
    if text == "/":
        return []
    if text == "//":
        return [fields.invalid(path, text, "segment[0] may not be empty")]
    wrong = [] if text.startswith("/") else [fields.invalid(path, text, "must start with a '/'")]
    for index, segment in enumerate(text.removeprefix("/").removesuffix("/").split("/")):
        reasons = [f": {reason}" for reason in names.dns1123_subdomain_errors(segment)]
        wrong += [
            fields.invalid(path, text, f"segment[{index}]{reason}")
            for reason in (reasons if segment else [" may not be empty"])
        ]
    return wrong


_CLIENT = RuleTable(
    ("url", _check_url),
    ("service.name", Required("service name is required")),
    ("service.namespace", Required("service namespace is required")),
    ("service.port", _check_port),
    ("service.path?", _check_url_path),
)


def check_client_config(path: str, config: Object) -> list[Cause]:
    """Check a webhook's `clientConfig`, which needs exactly one of `url` and `service`."""
    if ("url" in config) != ("service" in config):
        return _CLIENT(path, config)
    return [fields.required(path, "exactly one of url or service is required")]


_WEBHOOK = Defaults(
    absent={"failurePolicy": "Fail", "matchPolicy": "Equivalent", "timeoutSeconds": 10},
    made={"namespaceSelector": NOTHING, "objectSelector": NOTHING},
    within={
        "rules": RULE,
        "clientConfig": Defaults(within={"service": Defaults(absent={"port": 443})}),
    },
)


class WebhookConfigurationStrategy(Strategy):
    """Defaults and validates a ValidatingWebhookConfiguration; also the base for mutating ones."""

    generation = True
    unconditional_update = False
    any_finalizer = True
    defaults = Defaults(within={"webhooks": _WEBHOOK})
    rules = RuleTable(
        *prefix_rows(
            "webhooks[]",
            ("name", REQUIRED, _check_webhook_name),
            *prefix_rows("rules[]", *RULE_ROWS),
            ("failurePolicy", one_of("Fail", "Ignore")),
            MATCH_POLICY,
            (
                "sideEffects",
                Required("must specify one of None, NoneOnDryRun", may_be_empty=True),
                one_of("None", "NoneOnDryRun"),
            ),
            ("timeoutSeconds", _check_timeout),
            *SELECTORS,
            ("reinvocationPolicy", one_of("IfNeeded", "Never")),
            ("clientConfig", STRUCT, check_client_config),
            *CONDITIONS,
            (
                "admissionReviewVersions",
                Required(f"must specify one of {', '.join(_REVIEWS)}"),
                check_review_versions,
            ),
            ("name?", UNIQUE),
        )
    )

    def bumps_generation(self, new: Object, old: Object) -> bool:
        """Count a change of `webhooks` as a new generation; these kinds have no spec."""
        return new.get("webhooks") != old.get("webhooks")


class MutatingWebhookConfigurationStrategy(WebhookConfigurationStrategy):
    """Defaults and validates a MutatingWebhookConfiguration."""

    def default(self, obj: Object) -> None:
        """Apply the webhooks' defaults, and default `reinvocationPolicy` to Never."""
        super().default(obj)
        for hook in obj.get("webhooks", ()):
            hook.setdefault("reinvocationPolicy", "Never")


def _check_api_service_name(_: str, obj: Object) -> list[Cause]:
    spec = obj["spec"]
    name = obj["metadata"].get("name", "")
    wanted = f"{spec.get('version', '')}.{spec.get('group', '')}"
    wrong: list[Cause] = []
    if name and name != wanted and not names.path_segment_errors(name):
        detail = f'must be `spec.version+"."+spec.group`: "{wanted}"'
        wrong.append(fields.invalid("metadata.name", name, detail))
    if not spec.get("group") and spec.get("version") != "v1":
        detail = "only v1 may have an empty group and it better be legacy kube"
        wrong.append(fields.required("spec.group", detail))
    return wrong


def _priority_check(most: int) -> Check:
    detail = f"must be positive and less than {most}"
    return lambda path, value: [] if 0 < value <= most else [fields.invalid(path, value, detail)]


def _check_api_service_tls(path: str, spec: Object) -> list[Cause]:
    """Check an APIService's `caBundle` and `insecureSkipTLSVerify`; a local one has neither."""
    bundle = spec.get("caBundle", "")
    at = f"{path}.insecureSkipTLSVerify"
    trusted = spec.get("insecureSkipTLSVerify", False)
    if "service" in spec:
        detail = "may not be true if caBundle is present"
        return [fields.invalid(at, trusted, detail)] if trusted and bundle else []
    wrong: list[Cause] = []
    if bundle:
        size = f"{len(bundle) * 3 // 4 - bundle.count('=')} bytes"
        detail = "local APIServices may not have a caBundle"
        wrong.append(fields.invalid(f"{path}.caBundle", size, detail))
    if trusted:
        detail = "local APIServices may not have insecureSkipTLSVerify"
        wrong.append(fields.invalid(at, trusted, detail))
    return wrong


class APIServiceStrategy(Strategy):
    """Validates an APIService, whose name must follow from its version and group."""

    unconditional_update = False
    status_metadata = ()
    any_finalizer = True
    check_name = staticmethod(names.path_segment_errors)
    first_status: ClassVar[Object] = {}
    defaults = Defaults(made={"spec": Defaults(within={"service": Defaults(absent={"port": 443})})})
    rules = RuleTable(
        ("", _check_api_service_name),
        ("spec.group?", SUBDOMAIN),
        ("spec.version", TEXT, LABEL_1035),
        ("spec.groupPriorityMinimum", NUMBER, _priority_check(20000)),
        ("spec.versionPriority", NUMBER, _priority_check(1000)),
        ("spec.service.namespace", REQUIRED),
        ("spec.service.name", REQUIRED),
        ("spec.service.port", _check_port),
        ("spec", _check_api_service_tls),
    )
    status_rules = RuleTable(
        ("status.conditions[].status", TEXT, one_of("True", "False", "Unknown"))
    )

    def set_timestamps(self, new: Object, old: Object | None, now: str) -> None:
        """Mark a new local APIService, one without `spec.service`, as Available."""
        if old is None and "service" not in new["spec"]:
            new["status"] = {"conditions": [_LOCAL | {"lastTransitionTime": now}]}


def _service_cell(obj: Obj, _: float) -> str:
    service = obj.get("spec", {}).get("service")
    return f"{service.get('namespace', '')}/{service.get('name', '')}" if service else "Local"


def _available_cell(obj: Obj, _: float) -> str:
    condition = condition_of(obj, "Available")
    if condition is None:
        return "Unknown"
    word = str(condition.get("status", ""))
    return word if word == "True" else f"{word} ({condition.get('reason', '')})"


_EXTENSIONS = ("api-extensions",)
_COLUMNS = build_columns("Name", ("Webhooks:integer", count_cell("webhooks")), "Age")
ROWS = (
    Resource(
        kinds.MUTATING_WEBHOOK_CONFIGURATION,
        MutatingWebhookConfigurationStrategy(),
        _COLUMNS,
        categories=_EXTENSIONS,
        effect="admission",
    ),
    Resource(
        kinds.VALIDATING_WEBHOOK_CONFIGURATION,
        WebhookConfigurationStrategy(),
        _COLUMNS,
        categories=_EXTENSIONS,
        effect="admission",
    ),
    Resource(
        kinds.API_SERVICE,
        APIServiceStrategy(),
        build_columns("Name", ("Service", _service_cell), ("Available", _available_cell), "Age"),
        storage_prefix="/registry/apiregistration.k8s.io/apiservices/",
        categories=_EXTENSIONS,
        subresources=(STATUS,),
        effect="the API server forwards the requests of its group",
    ),
)
