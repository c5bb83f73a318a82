"""The Pod Security Standards. Each check yields a reason and its details, or nothing. Pure."""

from collections.abc import Callable, Collection, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from wherry.api import Object
from wherry.apiserver.admission.pod_security.pod_fields import (
    CheckedPod,
    get_nested,
    join_quoted,
    noun_with_names,
    pluralize,
)

Violations = Iterator[tuple[str, str]]
_Check = Callable[[CheckedPod], Violations]

_CAPABILITIES: Final = frozenset({
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD",
    "NET_BIND_SERVICE", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
})  # fmt: skip
RESTRICTED_VOLUME_TYPES: Final = frozenset({
    "configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "image", "persistentVolumeClaim",
    "projected", "secret",
})  # fmt: skip
_SYSCTLS_SINCE: Final = {
    "kernel.shm_rmid_forced": 0,
    "net.ipv4.ip_local_port_range": 0,
    "net.ipv4.ip_unprivileged_port_start": 0,
    "net.ipv4.ping_group_range": 0,
    "net.ipv4.tcp_syncookies": 0,
    "net.ipv4.ip_local_reserved_ports": 27,
    "net.ipv4.tcp_fin_timeout": 29,
    "net.ipv4.tcp_keepalive_intvl": 29,
    "net.ipv4.tcp_keepalive_probes": 29,
    "net.ipv4.tcp_keepalive_time": 29,
    "net.ipv4.tcp_rmem": 32,
    "net.ipv4.tcp_wmem": 32,
}
_SELINUX_TYPES_SINCE: Final = {
    "": 0,
    "container_t": 0,
    "container_init_t": 0,
    "container_kvm_t": 0,
    "container_engine_t": 31,
}
_HANDLERS: Final = (
    ("livenessProbe",),
    ("readinessProbe",),
    ("startupProbe",),
    ("lifecycle", "postStart"),
    ("lifecycle", "preStop"),
)


def _is_allowed_in_version(name: str, since: dict[str, int], pod: CheckedPod) -> bool:
    return name in since and since[name] <= pod.minor


def _is_unconfined(profile: str) -> bool:
    return profile not in ("RuntimeDefault", "Localhost")


def _names_with_verb_use(noun: str, names: list[str]) -> str:
    return f"{noun_with_names(noun, names)} {'uses' if len(names) == 1 else 'use'}"


def _forbidden_profile_annotations(
    pod: CheckedPod, keys: Collection[str], also_allowed: str
) -> list[str]:
    return [
        f'{key}="{value}"'
        for key, value in sorted(pod.annotations.items())
        if key in keys
        and value not in ("runtime/default", also_allowed)
        and not value.startswith("localhost/")
    ]


def _added_capabilities_detail(pod: CheckedPod, allowed: Collection[str]) -> str:
    who = pod.find_offenders(
        lambda c: set(get_nested(c, "securityContext", "capabilities", "add") or ()).difference(
            allowed
        )
    )
    if not who:
        return ""
    return f"{who} must not include {join_quoted(who.values)} in securityContext.capabilities.add"


# -- baseline ---------------------------------------------------------------------------------


def _check_app_armor(pod: CheckedPod) -> Violations:
    who = pod.offenders_for_field("appArmorProfile.type", _is_unconfined)
    prefix = "container.apparmor.security.beta.kubernetes.io/"
    notes = _forbidden_profile_annotations(
        pod, {k for k in pod.annotations if k.startswith(prefix)}, ""
    )
    if values := who.values + notes:
        setters = filter(None, (str(who), pluralize("annotation", notes) if notes else ""))
        detail = (
            f"{' and '.join(setters)} must not set AppArmor profile type to {join_quoted(values)}"
        )
        yield pluralize("forbidden AppArmor profile", values), detail


def _check_baseline_capabilities(pod: CheckedPod) -> Violations:
    if detail := _added_capabilities_detail(pod, _CAPABILITIES):
        yield "non-default capabilities", detail


def _check_host_namespaces(pod: CheckedPod) -> Violations:
    if used := [f"{f}=true" for f in ("hostNetwork", "hostPID", "hostIPC") if pod.spec.get(f)]:
        yield "host namespaces", ", ".join(used)


def _check_host_paths(pod: CheckedPod) -> Violations:
    if names := [each["name"] for each in pod.spec.get("volumes", ()) if "hostPath" in each]:
        yield "hostPath volumes", noun_with_names("volume", names)


def _check_host_ports(pod: CheckedPod) -> Violations:
    if who := pod.find_offenders(
        lambda c: {p.get("hostPort", 0) for p in c.get("ports", ())} - {0}
    ):
        ports = f"{pluralize('hostPort', who.values)} {', '.join(who.values)}"
        yield "hostPort", f"{_names_with_verb_use('container', who.containers)} {ports}"


def _check_probe_hosts(pod: CheckedPod) -> Violations:
    def handler_hosts(container: Object) -> set[str]:
        handlers = [get_nested(container, *path) for path in _HANDLERS if path[0] in container]
        found = (
            get_nested(each, how, "host") for each in handlers for how in ("httpGet", "tcpSocket")
        )
        return set(filter(None, found))

    if who := pod.find_offenders(handler_hosts):
        reason = "probe or lifecycle host"
        yield (
            reason,
            (
                f"{_names_with_verb_use('container', sorted(who.containers))} "
                f"{noun_with_names(reason, who.values)}"
            ),
        )


def _check_privileged(pod: CheckedPod) -> Violations:
    if who := pod.offenders_for_field("privileged", bool):
        yield "privileged", f"{who} must not set securityContext.privileged=true"


def _check_baseline_proc_mount(pod: CheckedPod) -> Violations:
    if not pod.in_user_namespace:
        yield from _check_restricted_proc_mount(pod)


def _check_selinux(pod: CheckedPod) -> Violations:
    def forbidden_options(owner: Object) -> list[str]:
        options = get_nested(owner, "securityContext", "seLinuxOptions") or {}
        found = [field for field in ("user", "role") if options.get(field)]
        typ = options.get("type", "")
        return (
            found
            if _is_allowed_in_version(typ, _SELINUX_TYPES_SINCE, pod)
            else [*found, f"type={typ}"]
        )

    if who := pod.find_offenders(forbidden_options):
        types = [each.removeprefix("type=") for each in who.values if each.startswith("type=")]
        details = [noun_with_names("type", types)] if types else []
        details += [f"{field} may not be set" for field in ("user", "role") if field in who.values]
        detail = f"{who} set forbidden securityContext.seLinuxOptions: {'; '.join(details)}"
        yield "seLinuxOptions", detail


def _check_baseline_seccomp(pod: CheckedPod) -> Violations:
    if pod.minor < 19:
        domain = "seccomp.security.alpha.kubernetes.io"
        keys = {f"{domain}/pod", *(f"container.{domain}/{c['name']}" for c in pod.containers)}
        if notes := _forbidden_profile_annotations(pod, keys, "docker/default"):
            yield "seccompProfile", f"forbidden {pluralize('annotation', notes)} {', '.join(notes)}"
    elif who := pod.offenders_for_field("seccompProfile.type", _is_unconfined):
        detail = (
            f"{who} must not set securityContext.seccompProfile.type to {join_quoted(who.values)}"
        )
        yield "seccompProfile", detail


def _check_sysctls(pod: CheckedPod) -> Violations:
    names = [each["name"] for each in get_nested(pod.spec, "securityContext", "sysctls") or ()]
    if unsafe := [name for name in names if not _is_allowed_in_version(name, _SYSCTLS_SINCE, pod)]:
        yield "forbidden sysctls", ", ".join(unsafe)


def _check_host_process(pod: CheckedPod) -> Violations:
    if who := pod.offenders_for_field("windowsOptions.hostProcess", bool):
        yield "hostProcess", f"{who} must not set securityContext.windowsOptions.hostProcess=true"


# -- restricted -------------------------------------------------------------------------------


def _check_privilege_escalation(pod: CheckedPod) -> Violations:
    field = "allowPrivilegeEscalation"
    if not pod.on_windows and (who := pod.containers_failing(field, lambda value: value is False)):
        yield f"{field} != false", f"{who} must set securityContext.{field}=false"


def _check_restricted_capabilities(pod: CheckedPod) -> Violations:
    who = pod.containers_failing(
        "capabilities", lambda value: "ALL" in (get_nested(value, "drop") or ())
    )
    keeping = who and f'{who} must set securityContext.capabilities.drop=["ALL"]'
    detail = "; ".join(
        filter(None, (keeping, _added_capabilities_detail(pod, ["NET_BIND_SERVICE"])))
    )
    if detail and not pod.on_windows:
        yield "unrestricted capabilities", detail


def _check_restricted_proc_mount(pod: CheckedPod) -> Violations:
    if who := pod.offenders_for_field("procMount", lambda value: value != "Default"):
        yield (
            "procMount",
            f"{who} must not set securityContext.procMount to {join_quoted(who.values)}",
        )


def _check_volume_types(pod: CheckedPod) -> Violations:
    if volumes := [
        each for each in pod.spec.get("volumes", ()) if RESTRICTED_VOLUME_TYPES.isdisjoint(each)
    ]:
        types = sorted({min(each.keys() - {"name"}, default="unknown") for each in volumes})
        who = _names_with_verb_use("volume", [each["name"] for each in volumes])
        yield "restricted volume types", f"{who} {noun_with_names('restricted volume type', types)}"


def _check_run_as_non_root(pod: CheckedPod) -> Violations:
    if pod.in_user_namespace:
        return
    if who := pod.offenders_for_field("runAsNonRoot", lambda value: not value):
        yield "runAsNonRoot != true", f"{who} must not set securityContext.runAsNonRoot=false"
    elif silent := pod.containers_failing("runAsNonRoot"):
        yield "runAsNonRoot != true", f"pod or {silent} must set securityContext.runAsNonRoot=true"


def _check_run_as_user(pod: CheckedPod) -> Violations:
    if not pod.in_user_namespace and (
        who := pod.offenders_for_field("runAsUser", lambda uid: uid == 0)
    ):
        yield "runAsUser=0", f"{who} must not set runAsUser=0"


def _check_restricted_seccomp(pod: CheckedPod) -> Violations:
    if pod.on_windows:
        return
    if unconfined := list(_check_baseline_seccomp(pod)):
        yield from unconfined
    elif silent := pod.containers_failing("seccompProfile"):
        what = 'securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
        yield "seccompProfile", f"pod or {silent} must set {what}"


class _VersionedCheck(NamedTuple):
    check: _Check
    since: int = 0
    replaces: _Check | None = None


_BASELINE: Final = (
    _VersionedCheck(_check_app_armor),
    _VersionedCheck(_check_baseline_capabilities),
    _VersionedCheck(_check_host_namespaces),
    _VersionedCheck(_check_host_paths),
    _VersionedCheck(_check_host_ports),
    _VersionedCheck(_check_probe_hosts, since=34),
    _VersionedCheck(_check_privileged),
    _VersionedCheck(_check_baseline_proc_mount),
    _VersionedCheck(_check_selinux),
    _VersionedCheck(_check_baseline_seccomp),
    _VersionedCheck(_check_sysctls),
    _VersionedCheck(_check_host_process),
)
_RESTRICTED: Final = (
    *_BASELINE,
    _VersionedCheck(_check_privilege_escalation, since=8),
    _VersionedCheck(
        _check_restricted_capabilities, since=22, replaces=_check_baseline_capabilities
    ),
    _VersionedCheck(_check_restricted_proc_mount, since=35, replaces=_check_baseline_proc_mount),
    _VersionedCheck(_check_volume_types, replaces=_check_host_paths),
    _VersionedCheck(_check_run_as_non_root),
    _VersionedCheck(_check_run_as_user, since=23),
    _VersionedCheck(_check_restricted_seccomp, since=19, replaces=_check_baseline_seccomp),
)
_ROWS: Final = {"privileged": (), "baseline": _BASELINE, "restricted": _RESTRICTED}
LEVELS: Final = tuple(_ROWS)
"""The names of the Pod Security levels, the strictest last."""


@lru_cache(maxsize=64)
def _checks_for_level(level: str, minor: int) -> list[_Check]:
    rows = [row for row in _ROWS[level] if row.since <= minor]
    return [row.check for row in rows if all(row.check is not other.replaces for other in rows)]


def find_violations(obj: Object, level: str, minor: int) -> dict[str, str]:
    """Return a pod's or template's violations of a Pod Security `level`, as details by reason.

    The level is taken as Kubernetes v1.`minor` defines it.
    """
    pod = CheckedPod(obj, minor)
    return {
        reason: detail for check in _checks_for_level(level, minor) for reason, detail in check(pod)
    }
