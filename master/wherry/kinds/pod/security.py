"""Validates the security contexts of pods and containers, and `spec.os`."""

import re
from collections.abc import Iterator

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.pod.windows import WINDOWS_OPTIONS
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_descending_path, check_optional_enum, check_unix_id
from wherry.kinds.rules.validation_table import RuleTable, one_of

_PROFILES = ("Localhost", "RuntimeDefault", "Unconfined")
_PROC_MOUNTS = ("Default", "Unmasked")
_SYSCTL_PART = r"[a-z0-9](?:[-_a-z0-9]*[a-z0-9])?"
_SYSCTL = re.compile(rf"({_SYSCTL_PART}[./])*{_SYSCTL_PART}")
_SYSCTL_TEXT = (
    "must have at most 253 characters and match regex "
    r"^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$"
)
_HOST_FIELDS = {"hostNetwork": "hostNetwork", "hostPID": "HostPID", "hostIPC": "HostIPC"}
"""The pod's host namespace fields, and how Kubernetes spells each in its error paths."""
_MAX_PROFILE = 4095
_NET_SYSCTLS = ("net.",)
_IPC_SYSCTLS = ("kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.")
_POD_CHOICES = RuleTable(
    ("fsGroupChangePolicy", one_of("Always", "OnRootMismatch")),
    ("supplementalGroupsPolicy", one_of("Merge", "Strict")),
    ("seLinuxChangePolicy", one_of("MountOption", "Recursive")),
)


def validate_host_users(path: str, spec: Object) -> list[Cause]:
    """Refuse host namespaces and `volumeDevices` in a pod spec with `hostUsers: false`."""
    if spec.get("hostUsers") is not False:
        return []
    shared = [f"{path}.{name}" for field, name in _HOST_FIELDS.items() if spec.get(field)]
    shared += [
        f"{at}.volumeDevices"
        for at, c in containers_with_paths(path, spec)
        if c.get("volumeDevices")
    ]
    return [fields.forbidden(at, "when `hostUsers` is false") for at in shared]


def containers_with_paths(path: str, spec: Object) -> Iterator[tuple[str, Object]]:
    """Yield (field path, container) for a pod spec's init, app and ephemeral containers."""
    for field in _LISTS:
        for index, container in enumerate(spec.get(field, ())):
            yield f"{path}.{field}[{index}]", container


def validate_pod_security(path: str, spec: Object) -> list[Cause]:
    """Check the pod-level `securityContext` of the spec at `path`."""
    context = spec.get("securityContext", {})
    at = f"{path}.securityContext"
    wrong = check_unix_id(at, context, "fsGroup", "runAsUser", "runAsGroup") if context else []
    for index, group in enumerate(context.get("supplementalGroups", ())):
        entry = f"supplementalGroups[{index}]"
        wrong += check_unix_id(at, {entry: group}, entry)
    if spec.get("hostPID") and spec.get("shareProcessNamespace"):
        detail = "ShareProcessNamespace and HostPID cannot both be enabled"
        wrong.append(fields.invalid(f"{at}.shareProcessNamespace", True, detail))  # noqa: FBT003
    if not context:
        return wrong
    wrong += _check_sysctls(f"{at}.sysctls", context.get("sysctls", []), spec)
    return wrong + _POD_CHOICES(at, context) + _profiles(at, context)


def _check_sysctls(path: str, sysctls: list[Object], spec: Object) -> list[Cause]:
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, each in enumerate(sysctls):
        at = f"{path}[{index}].name"
        name = each.get("name", "")
        if not name:
            wrong.append(fields.required(at))
        elif len(name) > 253 or not _SYSCTL.fullmatch(name):
            wrong.append(fields.invalid(at, name, _SYSCTL_TEXT))
        elif name in seen:
            wrong.append(fields.duplicate(at, name))
        seen.add(name)
        plain = name.replace("/", ".") if "/" in name.partition(".")[0] else name
        for field, groups in (("hostNetwork", _NET_SYSCTLS), ("hostIPC", _IPC_SYSCTLS)):
            if spec.get(field) and plain.startswith(groups):
                detail = f"may not be specified when '{field}' is true"
                wrong.append(fields.invalid(at, name, detail))
    return wrong


def validate_container_security(path: str, context: Object, *, host_users: bool) -> list[Cause]:
    """Check a container's `securityContext`."""
    if not context:
        return []
    wrong = check_unix_id(path, context, "runAsUser", "runAsGroup")
    wrong += check_optional_enum(path, context, "procMount", _PROC_MOUNTS)
    if host_users and context.get("procMount") == "Unmasked":
        detail = "`hostUsers` must be false to use `Unmasked`"
        wrong.append(fields.invalid(f"{path}.procMount", "Unmasked", detail))
    wrong += _profiles(path, context)
    if context.get("allowPrivilegeEscalation") is False:
        escalation = "cannot set `allowPrivilegeEscalation` to false and"
        if context.get("privileged"):
            detail = f"{escalation} `privileged` to true"
            wrong.append(fields.invalid(path, context, detail))
        if "CAP_SYS_ADMIN" in context.get("capabilities", {}).get("add", ()):
            detail = f"{escalation} `capabilities.Add` CAP_SYS_ADMIN"
            wrong.append(fields.invalid(path, context, detail))
    return wrong


def _check_profile_type(path: str, kind: str, field: str) -> list[Cause]:
    if not kind:
        return [fields.required(f"{path}.type", f"type is required when {field} is set")]
    return check_optional_enum(path, {"type": kind}, "type", _PROFILES)


def _check_seccomp_profile(path: str, profile: Object) -> list[Cause]:
    kind = profile.get("type", "")
    at = f"{path}.localhostProfile"
    wrong = _check_profile_type(path, kind, "seccompProfile")
    if kind != "Localhost":
        if "localhostProfile" in profile:
            detail = "can only be set when seccomp type is Localhost"
            wrong.append(fields.invalid(at, profile, detail))
    elif "localhostProfile" not in profile:
        wrong.append(fields.required(at, "must be set when seccomp type is Localhost"))
    else:
        wrong += check_descending_path(at, profile["localhostProfile"])
    return wrong


def _check_app_armor_profile(path: str, profile: Object) -> list[Cause]:
    kind = profile.get("type", "")
    at = f"{path}.localhostProfile"
    text = profile.get("localhostProfile")
    if kind != "Localhost":
        if text is not None and kind in _PROFILES:
            detail = "can only be set when AppArmor type is Localhost"
            return [fields.invalid(at, text, detail)]
        return _check_profile_type(path, kind, "appArmorProfile")
    if not text:
        return [fields.required(at, "must be set when AppArmor type is Localhost")]
    wrong: list[Cause] = []
    if text != text.strip():
        wrong.append(fields.invalid(at, text, "must not be padded with whitespace"))
    if len(text.encode()) > _MAX_PROFILE:
        wrong.append(fields.too_long(at, _MAX_PROFILE))
    return wrong


_profiles = RuleTable(
    ("windowsOptions", WINDOWS_OPTIONS),
    ("seccompProfile", _check_seccomp_profile),
    ("appArmorProfile", _check_app_armor_profile),
)


# -- operating systems --------------------------------------------------------------------------

_SYSTEMS = ("linux", "windows")
_LISTS = ("initContainers", "containers", "ephemeralContainers")
_NOT_FOR_WINDOWS = "cannot be set for a windows pod"
_LINUX_CONTEXT = (
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
)
_LINUX_SPEC = ("hostUsers", "hostPID", "hostIPC", "shareProcessNamespace")
_LINUX_CONTAINER = (
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
)


def validate_os(path: str, spec: Object) -> list[Cause]:
    """Check `spec.os`, and refuse fields that this operating system does not support."""
    if "os" not in spec:
        return []
    system = spec["os"].get("name", "")
    if not system:
        return [fields.required(f"{path}.os.name")]
    if system not in _SYSTEMS:
        return [fields.unsupported(f"{path}.os", system, _SYSTEMS)]
    contexts = [(f"{path}.securityContext", spec.get("securityContext", {}))]
    of_containers = [
        (f"{at}.securityContext", container.get("securityContext", {}))
        for at, container in containers_with_paths(path, spec)
    ]
    if system == "linux":
        return [
            fields.forbidden(
                f"{at}.windowsOptions", "windows options cannot be set for a linux pod"
            )
            for at, context in contexts + of_containers
            if "windowsOptions" in context
        ]
    wrong = [
        fields.forbidden(f"{path}.{field}", _NOT_FOR_WINDOWS)
        for field in _LINUX_SPEC
        if spec.get(field) or (field in spec and field in ("hostUsers", "shareProcessNamespace"))
    ]
    wrong += _forbid_linux_only_fields(contexts, _LINUX_CONTEXT)
    return wrong + _forbid_linux_only_fields(of_containers, _LINUX_CONTAINER)


def _forbid_linux_only_fields(
    contexts: list[tuple[str, Object]], names: tuple[str, ...]
) -> list[Cause]:
    return [
        fields.forbidden(f"{at}.{field}", _NOT_FOR_WINDOWS)
        for at, context in contexts
        for field in names
        if field in context
    ]
