"""Validates a whole pod spec, with its DNS settings and ephemeral containers, and templates.

Source: kubernetes core `ValidatePodSpec`.
"""

from collections.abc import Collection, Sequence

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.pod.annotations import validate_annotations, validate_profiles
from wherry.kinds.pod.container import (
    PodContext,
    check_image,
    validate_common,
    validate_container,
    validate_init_container,
)
from wherry.kinds.pod.resources import validate_pod_level, validate_resources
from wherry.kinds.pod.scheduling import (
    check_preemption,
    validate_affinity,
    validate_toleration,
    validate_topology_spread,
)
from wherry.kinds.pod.security import (
    containers_with_paths,
    validate_host_users,
    validate_os,
    validate_pod_security,
)
from wherry.kinds.pod.volume import validate_volumes
from wherry.kinds.pod.windows import validate_host_process
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import check_in_range, check_ip, check_required_enum
from wherry.kinds.rules.validation_table import (
    LABEL,
    QUALIFIED,
    SUBDOMAIN,
    TEXT,
    FieldTest,
    RuleTable,
)

_RESTART_POLICIES = ("Always", "OnFailure", "Never")
_MAX_ACTIVE_DEADLINE = (1 << 31) - 1
_DNS_POLICIES = ("ClusterFirstWithHostNet", "ClusterFirst", "Default", "None")


def validate_template(path: str, template: Object) -> list[Cause]:
    """Check a pod template of any workload."""
    meta = template.get("metadata", {})
    labels = meta.get("labels", {})
    annotations = meta.get("annotations", {})
    spec = template.get("spec", {})
    wrong = names.check_labels(f"{path}.labels", labels)
    wrong += names.check_annotations(f"{path}.annotations", annotations)
    wrong += validate_annotations(f"{path}.annotations", annotations, spec)
    wrong += validate_spec(f"{path}.spec", spec)
    if annotations:
        wrong += validate_profiles(f"{path}.spec", annotations, spec)
    if spec.get("ephemeralContainers"):
        detail = "ephemeral containers not allowed in pod template"
        wrong.append(fields.forbidden(f"{path}.spec.ephemeralContainers", detail))
    return wrong


def validate_long_running_template(path: str, template: Object, owner: str) -> list[Cause]:
    """Check the pod template of a workload that needs `restartPolicy: Always`."""
    wrong = validate_template(path, template)
    spec = template.get("spec", {})
    if spec.get("restartPolicy", "Always") != "Always":
        at = f"{path}.spec.restartPolicy"
        policy = spec["restartPolicy"]
        wrong.append(fields.unsupported(at, policy, ["Always"]))
    if spec.get("activeDeadlineSeconds") is not None:
        detail = f"activeDeadlineSeconds in {owner} is not Supported"
        wrong.append(fields.forbidden(f"{path}.spec.activeDeadlineSeconds", detail))
    return wrong


def validate_pod(path: str, spec: Object, meta: Object) -> list[Cause]:
    """Return the errors in a Pod's spec, including the checks that a template is spared."""
    wrong = validate_spec(path, spec, meta)
    if not spec.get("serviceAccountName"):
        wrong += _check_token_projections(path, spec)
    for field in ("containers", "initContainers"):
        for index, container in enumerate(spec.get(field, ())):
            wrong += check_image(f"{path}.{field}[{index}]", container)
    return wrong


def _check_file_key_refs(path: str, spec: Object) -> list[Cause]:
    """Check that each `fileKeyRef` names an emptyDir."""
    wrong = []
    for at, container in containers_with_paths(path, spec):
        for index, variable in enumerate(container.get("env", ())):
            if "valueFrom" in variable and "fileKeyRef" in variable["valueFrom"]:
                name = variable["valueFrom"]["fileKeyRef"].get("volumeName", "")
                where = f"{at}.env[{index}].valueFrom.fileKeyRef.volumeName"
                wrong += _check_env_file_volume(where, name, spec.get("volumes", []))
    return wrong


def _check_env_file_volume(path: str, name: str, volumes: list[Object]) -> list[Cause]:
    volume = next((each for each in reversed(volumes) if each.get("name", "") == name), None)
    if volume is None:
        return [fields.not_found(path, name)]
    detail = "referenced volume must be of type emptyDir"
    return [] if "emptyDir" in volume else [fields.invalid(path, name, detail)]


def _check_token_projections(path: str, spec: Object) -> list[Cause]:
    detail = "must not be specified when serviceAccountName is not set"
    return [
        fields.forbidden(
            f"{path}.volumes[{at}].projected.sources[{index}].serviceAccountToken", detail
        )
        for at, volume in enumerate(spec.get("volumes", ()))
        for index, source in enumerate(volume.get("projected", {}).get("sources", ()))
        if "serviceAccountToken" in source
    ]


def validate_spec(path: str, spec: Object, meta: Object | None = None) -> list[Cause]:
    """Return the errors in the defaulted spec of a pod or template, in Kubernetes' order.

    Args:
        path: The spec's field path, for errors.
        spec: The pod spec.
        meta: The pod's metadata; None for a pod template.
    """
    volumes, wrong = validate_volumes(f"{path}.volumes", spec.get("volumes", []), meta)
    claims = _check_resource_claims(f"{path}.resourceClaims", spec.get("resourceClaims", []), wrong)
    pod = PodContext(
        volumes,
        claims,
        spec.get("terminationGracePeriodSeconds", 30),
        spec.get("hostUsers", True),
        spec.get("restartPolicy", ""),
    )
    wrong += _check_containers(path, spec, pod)
    if "resources" in spec:
        wrong += validate_pod_level(f"{path}.resources", spec, claims)
    if spec.get("hostNetwork"):
        wrong += _check_host_network(path, spec, is_pod=meta is not None)
    wrong += check_required_enum(path, spec, "restartPolicy", _RESTART_POLICIES)
    wrong += check_required_enum(path, spec, "dnsPolicy", _DNS_POLICIES)
    if "nodeSelector" in spec:
        wrong += names.check_labels(f"{path}.nodeSelector", spec["nodeSelector"])
    wrong += validate_pod_security(path, spec)
    if "affinity" in spec:
        wrong += validate_affinity(f"{path}.affinity", spec["affinity"])
    wrong += _check_dns_config(path, spec)
    wrong += _GATES(path, spec)
    wrong += validate_host_process(path, spec, containers_with_paths(path, spec))
    wrong += validate_host_users(path, spec)
    if "hostnameOverride" in spec:
        wrong += _check_hostname_override(f"{path}.hostnameOverride", spec)
    return wrong + _REST(path, spec) + validate_os(path, spec) + _check_file_key_refs(path, spec)


def _check_hostname_override(path: str, spec: Object) -> list[Cause]:
    name = spec["hostnameOverride"]
    wrong = [
        fields.forbidden(path, f"may not be specified when {other} is true")
        for other in ("setHostnameAsFQDN", "hostNetwork")
        if spec.get(other)
    ]
    if len(name) > 64:
        wrong.append(fields.too_long(path, 64))
    return wrong + names.check(path, name, names.dns1123_subdomain_errors)


def _check_scheduling_gates(path: str, gates: list[Object]) -> list[Cause]:
    """Check that the names of `schedulingGates` are valid and unique."""
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, gate in enumerate(gates):
        at = f"{path}[{index}]"
        name = gate.get("name", "")
        wrong += names.check(at, name, names.qualified_name_errors)
        if name in seen:
            wrong.append(fields.duplicate(at, name))
        seen.add(name)
    return wrong


def _check_overhead(path: str, overhead: Object) -> list[Cause]:
    return validate_resources(path, {"limits": overhead})


def _check_active_deadline(path: str, seconds: int) -> list[Cause]:
    return check_in_range(path, seconds, 1, _MAX_ACTIVE_DEADLINE)


_GATES = RuleTable(
    ("readinessGates[].conditionType", TEXT, QUALIFIED),
    ("schedulingGates", _check_scheduling_gates),
    ("topologySpreadConstraints", validate_topology_spread),
)
_REST = RuleTable(
    ("serviceAccountName?", SUBDOMAIN),
    ("nodeName?", SUBDOMAIN),
    ("activeDeadlineSeconds", _check_active_deadline),
    ("hostname?", LABEL),
    ("subdomain?", LABEL),
    ("tolerations[]", validate_toleration),
    ("hostAliases[].ip", TEXT, check_ip),
    ("hostAliases[].hostnames[]", SUBDOMAIN),
    ("priorityClassName?", SUBDOMAIN),
    ("runtimeClassName", SUBDOMAIN),
    ("preemptionPolicy", check_preemption),
    ("overhead?", _check_overhead),
)
"""Checks the fields of a pod spec that do not depend on other fields."""


def _check_resource_claims(path: str, claims: list[Object], wrong: list[Cause]) -> set[str]:
    found: set[str] = set()
    for index, claim in enumerate(claims):
        at = f"{path}[{index}]"
        name = claim.get("name", "")
        if not name:
            wrong.append(fields.required(f"{at}.name"))
        elif name in found:
            wrong.append(fields.duplicate(f"{at}.name", name))
        else:
            wrong += names.check(f"{at}.name", name, names.dns1123_label_errors)
        found.add(name)
        sources = [f for f in ("resourceClaimName", "resourceClaimTemplateName") if f in claim]
        if len(sources) == 2:
            detail = (
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"
            )
            wrong.append(fields.invalid(at, claim, detail))
        elif not sources:
            detail = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"
            wrong.append(fields.invalid(at, claim, detail))
        for field in sources:
            wrong += names.check(f"{at}.{field}", claim[field], names.dns1123_subdomain_errors)
    return found


def _check_containers(path: str, spec: Object, pod: PodContext) -> list[Cause]:
    wrong: list[Cause] = []
    taken: set[str] = set()
    if not spec.get("containers"):
        wrong.append(fields.required(f"{path}.containers"))
    for field, validate in (
        ("containers", validate_container),
        ("initContainers", validate_init_container),
    ):
        for index, container in enumerate(spec.get(field, ())):
            wrong += validate(f"{path}.{field}[{index}]", container, pod, taken)
        if field == "containers":
            wrong += _check_host_ports(f"{path}.containers", spec.get("containers", ()))
    for container in spec.get("initContainers", ()):
        # One at a time: they run one after the other. Upstream's path is always the first's.
        wrong += _check_host_ports(f"{path}.initContainers", [container])
    if spec.get("ephemeralContainers"):
        at = f"{path}.ephemeralContainers"
        wrong += validate_ephemeral_containers(at, spec["ephemeralContainers"], pod, taken)
    return wrong


def _check_host_ports(path: str, containers: Sequence[Object]) -> list[Cause]:
    wrong: list[Cause] = []
    taken: set[tuple[str, str, int]] = set()
    for at, container in enumerate(containers):
        for index, port in enumerate(container.get("ports", ())):
            if not port.get("hostPort"):
                continue
            key = (port.get("protocol", ""), port.get("hostIP", ""), port["hostPort"])
            if key in taken:
                shown = "/".join(str(part) for part in key)
                where = f"{path}[{at}].ports[{index}].hostPort"
                wrong.append(fields.duplicate(where, shown))
            taken.add(key)
    return wrong


def _check_host_network(path: str, spec: Object, *, is_pod: bool) -> list[Cause]:
    """With `hostNetwork`, require `hostPort` to equal `containerPort`; a template may omit it."""
    detail = "must match `containerPort` when `hostNetwork` is true"
    return [
        fields.invalid(
            f"{path}.containers[{at}].ports[{index}].hostPort", port.get("hostPort", 0), detail
        )
        for at, container in enumerate(spec.get("containers", ()))
        for index, port in enumerate(container.get("ports", ()))
        if (is_pod or port.get("hostPort"))
        and port.get("hostPort", 0) != port.get("containerPort", 0)
    ]


# -- DNS ----------------------------------------------------------------------------------------


def _check_dns_config(path: str, spec: Object) -> list[Cause]:
    """Check a pod spec's `dnsConfig`, which `dnsPolicy: None` requires."""
    config = spec.get("dnsConfig")
    at = f"{path}.dnsConfig"
    if spec.get("dnsPolicy") == "None":
        if config is None:
            detail = "must provide `dnsConfig` when `dnsPolicy` is None"
            return [fields.required(at, detail)]
        if not config.get("nameservers"):
            detail = "must provide at least one DNS nameserver when `dnsPolicy` is None"
            return [fields.required(f"{at}.nameservers", detail)]
    return [] if config is None else _dns_config(at, config)


def _max_items_test(most: int, what: str) -> FieldTest:
    detail = f"must not have more than {most} {what}"
    return FieldTest(
        lambda found: len(found) <= most, lambda path, all_: [fields.invalid(path, all_, detail)]
    )


def _check_search_list_length(path: str, searches: list[str]) -> list[Cause]:
    most = 2048
    length = len(" ".join(searches))
    detail = f"must not have more than {most} characters (including spaces) in the search list"
    return [fields.invalid(path, searches, detail)] if length > most else []


def _check_search_domain(path: str, domain: str) -> list[Cause]:
    if domain == ".":
        return []
    return names.check(path, domain.removesuffix("."), names.dns_search_errors)


def _require_option_name(path: str, option: Object) -> list[Cause]:
    return [] if option.get("name") else [fields.required(path, "must not be empty")]


_dns_config = RuleTable(
    ("nameservers", _max_items_test(3, "nameservers")),
    ("nameservers[]", check_ip),
    ("searches", _max_items_test(32, "search paths")),
    ("searches", _check_search_list_length),
    ("searches[]", _check_search_domain),
    ("options[]", _require_option_name),
)


# -- ephemeral containers -----------------------------------------------------------------------

_NOT_EPHEMERAL = (
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
)


def validate_ephemeral_containers(
    path: str, ephemeral: list[Object], pod: PodContext, others: Collection[str]
) -> list[Cause]:
    """Return the errors in a pod's `ephemeralContainers`.

    Args:
        path: The list's field path, for errors.
        ephemeral: The pod's ephemeral containers.
        pod: The pod's volumes, claims and other settings that containers depend on.
        others: Names of the pod's other containers.
    """
    wrong: list[Cause] = []
    taken: set[str] = set()
    for index, container in enumerate(ephemeral):
        at = f"{path}[{index}]"
        name = container.get("name", "")
        wrong += validate_common(at, container, pod)
        wrong += check_image(at, container)
        if name in others or name in taken:
            wrong.append(fields.duplicate(f"{at}.name", name))
        taken.add(name)
        target = container.get("targetContainerName")
        if target and target not in others:
            wrong.append(fields.not_found(f"{at}.targetContainerName", target))
        wrong += [
            fields.forbidden(f"{at}.{field}", "cannot be set for an Ephemeral Container")
            for field in _NOT_EPHEMERAL
            if container.get(field) or (field in container and field != "resources")
        ]
        for number, mount in enumerate(container.get("volumeMounts", ())):
            for field in ("subPath", "subPathExpr"):
                if mount.get(field):
                    where = f"{at}.volumeMounts[{number}].{field}"
                    detail = "cannot be set for an Ephemeral Container"
                    wrong.append(fields.forbidden(where, detail))
    return wrong
