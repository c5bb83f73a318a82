"""Validates one container of a pod, as core `validateContainers` does in Kubernetes.

Its parts follow in this order: ports, restarts; environment variables and the references that they
share with volumes; probes and lifecycle hooks; volume mounts and devices. As upstream, the paths
in messages about a mount's other fields have no index.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.pod.resources import validate_resources
from wherry.kinds.pod.security import validate_container_security
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import (
    POSITIVE,
    PROTOCOLS,
    check_descending_path,
    check_no_backsteps,
    check_not_negative,
    check_optional_enum,
    check_port,
    check_port_or_name,
    check_required_enum,
    quantity_value,
)
from wherry.kinds.rules.validation_table import (
    LABEL,
    NUMBER,
    REQUIRED,
    SUBDOMAIN,
    TEXT,
    MaxItems,
    Required,
    RuleTable,
    name_rule_test,
    one_of,
)

_RESIZE_RESOURCES = ("cpu", "memory")
_RESIZE_POLICIES = ("NotRequired", "RestartContainer")
_RESTART_POLICIES = ("Always", "Never", "OnFailure")
_IDENTITY = RuleTable(
    ("name", REQUIRED, LABEL),
    ("image", REQUIRED),
    ("terminationMessagePolicy", REQUIRED, one_of("File", "FallbackToLogsOnError")),
)
_PULL = RuleTable(("imagePullPolicy", REQUIRED, one_of("Always", "IfNotPresent", "Never")))
_RESTART_RULES = RuleTable(
    ("restartPolicyRules", MaxItems(20)),
    ("restartPolicyRules[].action", TEXT, one_of("Restart", "RestartAllContainers")),
    ("restartPolicyRules[].exitCodes", Required("must be specified", may_be_empty=True)),
    ("restartPolicyRules[].exitCodes.operator", TEXT, one_of("In", "NotIn")),
    ("restartPolicyRules[].exitCodes.values", MaxItems(255)),
)


@dataclass(frozen=True, slots=True)
class PodContext:
    """The settings of a pod that the validation of its containers needs."""

    volumes: Mapping[str, Object] = field(default_factory=dict)
    claims: Collection[str] = ()
    grace_s: int = 30
    host_users: bool = True
    restart_policy: str = "Always"


def validate_container(
    path: str, container: Object, pod: PodContext, taken: set[str]
) -> list[Cause]:
    """Return the errors of an app container, and add its name to the names in `taken`."""
    wrong = validate_common(path, container, pod)
    wrong += _check_unique_name(path, container, taken)
    wrong += validate_handlers(path, container, pod.grace_s)
    if "restartPolicy" in container or "restartPolicyRules" in container:
        wrong += _check_restart_policy(path, container)
    return wrong


def validate_init_container(
    path: str, container: Object, pod: PodContext, taken: set[str]
) -> list[Cause]:
    """Return the errors of an init container or sidecar, and add its name to `taken`."""
    wrong = validate_common(path, container, pod)
    if "restartPolicy" in container or "restartPolicyRules" in container:
        wrong += _check_restart_policy(path, container, init=True)
    wrong += _check_unique_name(path, container, taken)
    if container.get("restartPolicy") == "Always":
        return wrong + validate_handlers(path, container, pod.grace_s)
    return wrong + forbid_handlers(path, container)


def _check_unique_name(path: str, container: Object, taken: set[str]) -> list[Cause]:
    name = container.get("name", "")
    if name and name in taken:
        return [fields.duplicate(f"{path}.name", name)]
    taken.add(name)
    return []


def validate_common(path: str, container: Object, pod: PodContext) -> list[Cause]:
    """Check the fields that app, init and ephemeral containers have in common."""
    wrong = _IDENTITY(path, container)
    if "ports" in container:
        wrong += _check_ports(f"{path}.ports", container["ports"])
    if "env" in container:
        wrong += validate_env(f"{path}.env", container["env"])
    if "envFrom" in container:
        wrong += validate_env_from(f"{path}.envFrom", container["envFrom"])
    wrong += validate_mounts(path, container, pod.volumes)
    wrong += _PULL(path, container)
    wrong += validate_resources(f"{path}.resources", container.get("resources", {}), pod.claims)
    if "resizePolicy" in container:
        at = f"{path}.resizePolicy"
        wrong += _check_resize_policy(at, container["resizePolicy"], pod.restart_policy)
    if "securityContext" in container:
        wrong += validate_container_security(
            f"{path}.securityContext", container["securityContext"], host_users=pod.host_users
        )
    return wrong


def check_image(path: str, container: Object) -> list[Cause]:
    """Refuse spaces around a pod's `image`; as in Kubernetes, a template may have them."""
    image = container.get("image", "")
    if image == image.strip():
        return []
    detail = "must not have leading or trailing whitespace"
    return [fields.invalid(f"{path}.image", image, detail)]


def _check_ports(path: str, ports: list[Object]) -> list[Cause]:
    wrong: list[Cause] = []
    taken: set[str] = set()
    for index, port in enumerate(ports):
        at = f"{path}[{index}]"
        name = port.get("name", "")
        if name:
            reasons = names.check(f"{at}.name", name, names.port_name_errors)
            if not reasons and name in taken:
                reasons = [fields.duplicate(f"{at}.name", name)]
            taken.add(name)
            wrong += reasons
        if not port.get("containerPort"):
            wrong.append(fields.required(f"{at}.containerPort"))
        else:
            wrong += check_port(f"{at}.containerPort", port["containerPort"])
        if port.get("hostPort"):
            wrong += check_port(f"{at}.hostPort", port["hostPort"])
        wrong += check_required_enum(at, port, "protocol", PROTOCOLS)
    return wrong


def _check_resize_policy(path: str, policies: list[Object], restart_policy: str) -> list[Cause]:
    """Check a container's `resizePolicy`."""
    above, _, field_ = path.rpartition(".")
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, policy in enumerate(policies):
        name = policy.get("resourceName", "")
        action = policy.get("restartPolicy", "")
        if name in seen:
            wrong.append(fields.duplicate(f"{path}[{index}]", name))
        seen.add(name)
        wrong += check_required_enum(above, {field_: name}, field_, _RESIZE_RESOURCES)
        wrong += check_required_enum(above, {field_: action}, field_, _RESIZE_POLICIES)
        if restart_policy == "Never" and action != "NotRequired":
            detail = "must be 'NotRequired' when `restartPolicy` is 'Never'"
            wrong.append(fields.invalid(path, action, detail))
    return wrong


def _check_restart_policy(path: str, container: Object, *, init: bool = False) -> list[Cause]:
    """Check a container's own `restartPolicy` and `restartPolicyRules`."""
    policy = container.get("restartPolicy")
    wrong: list[Cause] = []
    if policy is not None and policy not in _RESTART_POLICIES:
        wrong.append(fields.unsupported(f"{path}.restartPolicy", policy, _RESTART_POLICIES))
    elif policy is None and container.get("restartPolicyRules"):
        detail = "must specify restartPolicy when restart rules are used"
        wrong.append(fields.required(f"{path}.restartPolicy", detail))
    return wrong if init and policy is None else wrong + _RESTART_RULES(path, container)


# -- environment variables, and references that volumes have as well ----------------------------

_SOURCES = ("fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef")
ENV_FIELDS: Final = (
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
)
FILE_FIELDS: Final = (
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
)
_KNOWN_FIELDS = frozenset(
    {*ENV_FIELDS, *FILE_FIELDS, "spec.restartPolicy", "spec.schedulerName", "status.phase"}
)
_OLD_NAMES = {"spec.host": "spec.nodeName"}
_SUBSCRIPTED = ("metadata.annotations", "metadata.labels")
_RESOURCES = ("cpu", "ephemeral-storage", "memory")
RESOURCE_FIELDS: Final = tuple(
    f"{kind}.{name}" for kind in ("limits", "requests") for name in _RESOURCES
)
_CPU_DIVISORS = ("1m", "1")
_BYTE_DIVISORS = ("1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei")
_NO_SOURCE = (
    "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or "
    "`fileKeyRef`"
)


def validate_env(path: str, env: list[Object]) -> list[Cause]:
    """Check name and `valueFrom` of each environment variable."""
    wrong: list[Cause] = []
    for index, each in enumerate(env):
        text = each.get("name", "")
        if not text:
            wrong.append(fields.required(f"{path}[{index}].name"))
        else:
            wrong += names.check(f"{path}[{index}].name", text, names.env_name_errors)
        source = each.get("valueFrom")
        if source is not None:
            wrong += _check_value_from(f"{path}[{index}].valueFrom", source, each.get("value", ""))
    return wrong


def _check_value_from(path: str, source: Object, value: str) -> list[Cause]:
    wrong: list[Cause] = []
    kinds = [kind for kind in _SOURCES if kind in source]
    for kind in kinds:
        at = f"{path}.{kind}"
        ref = source[kind]
        if kind == "fieldRef":
            wrong += check_field_ref(at, ref, ENV_FIELDS)
        elif kind == "resourceFieldRef":
            wrong += check_resource_ref(at, ref)
        elif kind == "fileKeyRef":
            wrong += _file_key(at, ref)
        else:
            wrong += check_key_ref(at, ref)
    if not kinds:
        wrong.append(fields.invalid(path, "", _NO_SOURCE))
    elif value:
        wrong.append(fields.invalid(path, "", "may not be specified when `value` is not empty"))
    elif len(kinds) > 1:
        detail = "may not have more than one field specified at a time"
        wrong.append(fields.invalid(path, "", detail))
    return wrong


check_key_ref: Final = RuleTable(
    ("name", TEXT, SUBDOMAIN), ("key", REQUIRED, name_rule_test(names.config_key_errors))
)
"""Checks a `configMapKeyRef` or `secretKeyRef`."""
_file_key: Final = RuleTable(
    ("key", REQUIRED),
    ("volumeName", REQUIRED),
    ("path", REQUIRED),
    ("key?", name_rule_test(names.env_name_errors)),
    ("volumeName?", LABEL),
    ("path", check_no_backsteps),
)
"""Checks a `fileKeyRef`, which reads a variable from a file that another container writes."""


def check_field_ref(path: str, ref: Object, allowed: tuple[str, ...]) -> list[Cause]:
    """Check a `fieldRef` of the downward API; `allowed` lists the field paths valid here."""
    version: str = ref.get("apiVersion", "")
    field: str = ref.get("fieldPath", "")
    if not version:
        return [fields.required(f"{path}.apiVersion")]
    if not field:
        return [fields.required(f"{path}.fieldPath")]
    field = _OLD_NAMES.get(field, field)
    head, bracket, key = field.partition("['")
    subscript = key.removesuffix("']") if bracket and key.endswith("']") else None
    known = (subscript is not None and head in _SUBSCRIPTED) or field in _KNOWN_FIELDS
    if version != "v1" or not known:
        why = (
            f"unsupported pod version: {version}"
            if version != "v1"
            else "field label does not support subscript: " + field
            if subscript is not None
            else f"field label not supported: {field}"
        )
        detail = f"error converting fieldPath: {why}"
        return [fields.invalid(f"{path}.fieldPath", field, detail)]
    if subscript is not None:
        text = subscript.lower() if head == "metadata.annotations" else subscript
        return [fields.invalid(path, subscript, why) for why in names.qualified_name_errors(text)]
    if field not in allowed:
        return [fields.unsupported(f"{path}.fieldPath", field, allowed)]
    return []


def check_resource_ref(path: str, ref: Object, *, in_volume: bool = False) -> list[Cause]:
    """Check a `resourceFieldRef`; in a volume it must name its container."""
    resource = ref.get("resource", "")
    huge = resource.startswith(("limits.hugepages-", "requests.hugepages-"))
    wrong: list[Cause] = []
    if in_volume and not ref.get("containerName"):
        wrong.append(fields.required(f"{path}.containerName"))
    elif not resource:
        wrong.append(fields.required(f"{path}.resource"))
    elif resource not in RESOURCE_FIELDS and not huge:
        wrong.append(fields.unsupported(f"{path}.resource", resource, RESOURCE_FIELDS))
    if resource not in RESOURCE_FIELDS and not huge:
        return wrong
    name = "hugepages" if huge else resource.partition(".")[2]
    divisor = ref.get("divisor", "0")
    divisors = _CPU_DIVISORS if name == "cpu" else _BYTE_DIVISORS
    amount = quantity_value(divisor)
    if not amount or any(amount == quantity_value(each) for each in divisors):
        return wrong
    shown = "1m and 1" if name == "cpu" else ", ".join(divisors)
    kind = "local ephemeral storage" if name == "ephemeral-storage" else name
    detail = f"only divisor's values {shown} are supported with the {kind} resource"
    return [*wrong, fields.invalid(f"{path}.divisor", resource, detail)]


def validate_env_from(path: str, sources: list[Object]) -> list[Cause]:
    """Check a container's `envFrom`: each entry names exactly one ConfigMap or Secret.

    As in Kubernetes, the names are validated as prefixes (a trailing dash passes), and an entry
    with no source or two is reported at the path of the whole list.
    """
    wrong: list[Cause] = []
    for index, source in enumerate(sources):
        at = f"{path}[{index}]"
        if source.get("prefix"):
            wrong += names.check(f"{at}.prefix", source["prefix"], names.env_name_errors)
        kinds = [kind for kind in ("configMapRef", "secretRef") if kind in source]
        for kind in kinds:
            name = source[kind].get("name", "")
            where = f"{at}.{kind}.name"
            if not name:
                wrong.append(fields.required(where))
            else:
                reasons = names.dns1123_subdomain_errors(names.mask_trailing_dash(name))
                wrong += [fields.invalid(where, name, why) for why in reasons]
        if not kinds:
            detail = "must specify one of: `configMapRef` or `secretRef`"
            wrong.append(fields.invalid(path, "", detail))
        elif len(kinds) > 1:
            detail = "may not have more than one field specified at a time"
            wrong.append(fields.invalid(path, "", detail))
    return wrong


# -- probes and lifecycle hooks -----------------------------------------------------------------

_PROBES = ("livenessProbe", "readinessProbe", "startupProbe")
_PROBE_HANDLERS = ("exec", "httpGet", "tcpSocket", "grpc")
_HOOK_HANDLERS = ("exec", "httpGet", "tcpSocket", "sleep")
_SECONDS = (
    "initialDelaySeconds",
    "timeoutSeconds",
    "periodSeconds",
    "successThreshold",
    "failureThreshold",
)
_NOT_FOR_INIT = "may not be set for init containers without restartPolicy=Always"
_PORT = ("port", NUMBER, check_port_or_name)


def forbid_handlers(path: str, container: Object) -> list[Cause]:
    """Refuse probes and lifecycle hooks, which only sidecars among init containers may have."""
    return [
        fields.forbidden(f"{path}.{field}", _NOT_FOR_INIT)
        for field in ("lifecycle", *_PROBES)
        if container.get(field) is not None
    ]


def validate_handlers(path: str, container: Object, grace_s: int) -> list[Cause]:
    """Check the lifecycle hooks and probes of an app container or a sidecar."""
    wrong: list[Cause] = []
    lifecycle = container.get("lifecycle")
    if lifecycle is not None:
        for hook in ("postStart", "preStop"):
            if hook in lifecycle:
                at = f"{path}.lifecycle.{hook}"
                wrong += _check_handler(at, lifecycle[hook], _HOOK_HANDLERS, grace_s)
    for field_ in _PROBES:
        probe = container.get(field_)
        if probe is not None:
            wrong += _check_probe(f"{path}.{field_}", probe, field_, grace_s)
    return wrong


def _check_probe(path: str, probe: Object, name: str, grace_s: int) -> list[Cause]:
    wrong = _check_handler(path, probe, _PROBE_HANDLERS, grace_s)
    wrong += check_not_negative(path, probe, *_SECONDS)
    at = f"{path}.terminationGracePeriodSeconds"
    grace = probe.get("terminationGracePeriodSeconds")
    if grace is not None and grace <= 0:
        wrong.append(fields.invalid(at, grace, POSITIVE))
    if name == "readinessProbe":
        if grace is not None:
            wrong.append(fields.invalid(at, grace, "must not be set for readinessProbes"))
    elif probe.get("successThreshold", 1) != 1:
        threshold = probe["successThreshold"]
        wrong.append(fields.invalid(f"{path}.successThreshold", threshold, "must be 1"))
    return wrong


def _check_handler(path: str, handler: Object, known: tuple[str, ...], grace_s: int) -> list[Cause]:
    kinds = [kind for kind in known if kind in handler]
    if not kinds:
        return [fields.required(path, "must specify a handler type")]
    at = f"{path}.{kinds[0]}"
    body = handler[kinds[0]]
    wrong = _CHECKS[kinds[0]](at, body, grace_s)
    return wrong + [
        fields.forbidden(f"{path}.{kind}", "may not specify more than 1 handler type")
        for kind in kinds[1:]
    ]


def _check_sleep_action(path: str, body: Object, grace_s: int) -> list[Cause]:
    seconds = body.get("seconds", 0)
    if 0 <= seconds <= grace_s:
        return []
    detail = f"must be non-negative and less than terminationGracePeriodSeconds ({grace_s})"
    return [fields.invalid(path, seconds, detail)]


def _check_header_names(path: str, headers: list[Object]) -> list[Cause]:
    """Check the names of `httpHeaders`; as in Kubernetes, an error's path has no index."""
    return [
        c for h in headers for c in names.check(path, h.get("name", ""), names.header_name_errors)
    ]


def _as_handler_check(rules: RuleTable) -> Callable[[str, Object, int], list[Cause]]:
    return lambda path, body, _: rules(path, body)


_CHECKS = {
    "exec": _as_handler_check(RuleTable(("command", REQUIRED))),
    "httpGet": _as_handler_check(
        RuleTable(
            ("path", REQUIRED),
            _PORT,
            ("scheme", REQUIRED, one_of("HTTP", "HTTPS")),
            ("httpHeaders", _check_header_names),
        )
    ),
    "tcpSocket": _as_handler_check(RuleTable(_PORT)),
    "grpc": _as_handler_check(RuleTable(("port", NUMBER, check_port))),
    "sleep": _check_sleep_action,
}


# -- volume mounts and devices ------------------------------------------------------------------

_PROPAGATION = ("Bidirectional", "HostToContainer", "None")
_RECURSIVE = ("Disabled", "Enabled", "IfPossible")
_EXCLUSIVE = "subPathExpr and subPath are mutually exclusive"
_NO_BLOCK = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode"


def validate_mounts(path: str, container: Object, volumes: Mapping[str, Object]) -> list[Cause]:
    """Check `volumeMounts` and `volumeDevices` of the container at the field path `path`."""
    mounts = container.get("volumeMounts", [])
    devices = container.get("volumeDevices", [])
    if not mounts and not devices:
        return []
    names = {device.get("name", "") for device in devices}
    paths = {device.get("devicePath", "") for device in devices}
    privileged = bool(container.get("securityContext", {}).get("privileged"))
    wrong: list[Cause] = []
    taken: set[str] = set()
    for index, mount in enumerate(mounts):
        at = f"{path}.volumeMounts[{index}]"
        where = mount.get("mountPath", "")
        name = mount.get("name", "")
        wrong += _check_volume_reference(at, name, volumes)
        if not where:
            wrong.append(fields.required(f"{at}.mountPath"))
        if where in taken:
            wrong.append(fields.invalid(f"{at}.mountPath", where, "must be unique"))
        taken.add(where)
        if name in names:
            detail = "must not already exist in volumeDevices"
            wrong.append(fields.invalid(f"{at}.name", name, detail))
        if where in paths:
            detail = "must not already exist as a path in volumeDevices"
            wrong.append(fields.invalid(f"{at}.mountPath", where, detail))
        wrong += _check_mount_options(path, at, mount, privileged=privileged)
    mounted = {mount.get("name", ""): mount.get("mountPath", "") for mount in mounts}
    return wrong + _check_volume_devices(f"{path}.volumeDevices", devices, volumes, mounted)


def _check_volume_reference(path: str, name: str, volumes: Mapping[str, Object]) -> list[Cause]:
    wrong = [] if name else [fields.required(f"{path}.name")]
    if name not in volumes:
        wrong.append(fields.not_found(f"{path}.name", name))
    return wrong


def _check_mount_options(path: str, at: str, mount: Object, *, privileged: bool) -> list[Cause]:
    if len(mount) <= 2:
        return []
    mounts = f"{path}.volumeMounts"
    wrong: list[Cause] = []
    if mount.get("subPath"):
        wrong += check_descending_path(f"{mounts}.subPath", mount["subPath"])
    if mount.get("subPathExpr"):
        if mount.get("subPath"):
            wrong.append(fields.invalid(f"{at}.subPathExpr", mount["subPathExpr"], _EXCLUSIVE))
        wrong += check_descending_path(f"{mounts}.subPathExpr", mount["subPathExpr"])
    propagation = mount.get("mountPropagation")
    wrong += check_optional_enum(mounts, mount, "mountPropagation", _PROPAGATION)
    if propagation == "Bidirectional" and not privileged:
        detail = "Bidirectional mount propagation is available only to privileged containers"
        wrong.append(fields.forbidden(f"{mounts}.mountPropagation", detail))
    recursive = mount.get("recursiveReadOnly")
    place = f"{mounts}.recursiveReadOnly"
    wrong += check_optional_enum(mounts, mount, "recursiveReadOnly", _RECURSIVE)
    if recursive in ("Enabled", "IfPossible"):
        if not mount.get("readOnly"):
            wrong.append(fields.forbidden(place, "may only be specified when readOnly is true"))
        if propagation not in (None, "None"):
            detail = "may only be specified when mountPropagation is None or not specified"
            wrong.append(fields.forbidden(place, detail))
    return wrong


def _check_volume_devices(
    path: str, devices: list[Object], volumes: Mapping[str, Object], mounted: Mapping[str, str]
) -> list[Cause]:
    wrong: list[Cause] = []
    names: set[str] = set()
    paths: set[str] = set()
    for index, device in enumerate(devices):
        at = f"{path}[{index}]"
        name = device.get("name", "")
        where = device.get("devicePath", "")
        if not name:
            wrong.append(fields.required(f"{at}.name"))
        if name in names:
            wrong.append(fields.invalid(f"{at}.name", name, "must be unique"))
        if name not in volumes:
            wrong.append(fields.not_found(f"{at}.name", name))
        elif not {"persistentVolumeClaim", "ephemeral"} & set(volumes[name]):
            wrong.append(fields.invalid(f"{at}.name", name, _NO_BLOCK))
        wrong += _check_device_path(f"{at}.devicePath", where, paths)
        if name in mounted:
            detail = "must not already exist in volumeMounts"
            wrong.append(fields.invalid(f"{at}.name", name, detail))
        if where in mounted.values():
            detail = "must not already exist as a path in volumeMounts"
            wrong.append(fields.invalid(f"{at}.devicePath", where, detail))
        names.add(name)
    return wrong


def _check_device_path(at: str, where: str, taken: set[str]) -> list[Cause]:
    wrong: list[Cause] = []
    if not where:
        wrong.append(fields.required(at))
    if where in taken:
        wrong.append(fields.invalid(at, where, "must be unique"))
    if ".." in where.split("/"):
        wrong.append(fields.invalid(at, where, "can not contain backsteps ('..')"))
    else:
        taken.add(where)
    return wrong
