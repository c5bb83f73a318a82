"""The Pod Security Standards. Each check yields a reason and its details, or nothing. Pure."""

from collections.abc import Callable, Collection, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from wherry.api import Object
from wherry.apiserver.admission.pod_security.pod import Pod, dig, named, plural, quoted

Violations = Iterator[tuple[str, str]]
_Check = Callable[[Pod], Violations]

_CAPABILITIES: Final = frozenset({
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD",
    "NET_BIND_SERVICE", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
})  # fmt: skip
_VOLUMES: Final = frozenset({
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


def _is_allowed(name: str, since: dict[str, int], pod: Pod) -> bool:
    return name in since and since[name] <= pod.minor


def _is_unconfined(profile: str) -> bool:
    return profile not in ("RuntimeDefault", "Localhost")


def _use(noun: str, names: list[str]) -> str:
    return f"{named(noun, names)} {'uses' if len(names) == 1 else 'use'}"


def _profile_annotations(pod: Pod, keys: Collection[str], also_allowed: str) -> list[str]:
    return [
        f'{key}="{value}"'
        for key, value in sorted(pod.annotations.items())
        if key in keys
        and value not in ("runtime/default", also_allowed)
        and not value.startswith("localhost/")
    ]


def _adding(pod: Pod, allowed: Collection[str]) -> str:
    who = pod.offenders(
        lambda c: set(dig(c, "securityContext", "capabilities", "add") or ()).difference(allowed)
    )
    if not who:
        return ""
    return f"{who} must not include {quoted(who.values)} in securityContext.capabilities.add"


# -- baseline ---------------------------------------------------------------------------------


def _app_armor(pod: Pod) -> Violations:
    who = pod.setting("appArmorProfile.type", _is_unconfined)
    prefix = "container.apparmor.security.beta.kubernetes.io/"
    notes = _profile_annotations(pod, {k for k in pod.annotations if k.startswith(prefix)}, "")
    if values := who.values + notes:
        setters = filter(None, (str(who), plural("annotation", notes) if notes else ""))
        detail = f"{' and '.join(setters)} must not set AppArmor profile type to {quoted(values)}"
        yield plural("forbidden AppArmor profile", values), detail


def _capabilities(pod: Pod) -> Violations:
    if detail := _adding(pod, _CAPABILITIES):
        yield "non-default capabilities", detail


def _host_namespaces(pod: Pod) -> Violations:
    if used := [f"{f}=true" for f in ("hostNetwork", "hostPID", "hostIPC") if pod.spec.get(f)]:
        yield "host namespaces", ", ".join(used)


def _host_paths(pod: Pod) -> Violations:
    if names := [each["name"] for each in pod.spec.get("volumes", ()) if "hostPath" in each]:
        yield "hostPath volumes", named("volume", names)


def _host_ports(pod: Pod) -> Violations:
    if who := pod.offenders(lambda c: {p.get("hostPort", 0) for p in c.get("ports", ())} - {0}):
        ports = f"{plural('hostPort', who.values)} {', '.join(who.values)}"
        yield "hostPort", f"{_use('container', who.containers)} {ports}"


def _probe_hosts(pod: Pod) -> Violations:
    def hosts(container: Object) -> set[str]:
        handlers = [dig(container, *path) for path in _HANDLERS if path[0] in container]
        found = (dig(each, how, "host") for each in handlers for how in ("httpGet", "tcpSocket"))
        return set(filter(None, found))

    if who := pod.offenders(hosts):
        reason = "probe or lifecycle host"
        yield reason, f"{_use('container', sorted(who.containers))} {named(reason, who.values)}"


def _privileged(pod: Pod) -> Violations:
    if who := pod.setting("privileged", bool):
        yield "privileged", f"{who} must not set securityContext.privileged=true"


def _proc_mount(pod: Pod) -> Violations:
    if not pod.in_user_namespace:
        yield from _default_proc_mount(pod)


def _selinux(pod: Pod) -> Violations:
    def forbidden(owner: Object) -> list[str]:
        options = dig(owner, "securityContext", "seLinuxOptions") or {}
        found = [field for field in ("user", "role") if options.get(field)]
        typ = options.get("type", "")
        return found if _is_allowed(typ, _SELINUX_TYPES_SINCE, pod) else [*found, f"type={typ}"]

    if who := pod.offenders(forbidden):
        types = [each.removeprefix("type=") for each in who.values if each.startswith("type=")]
        details = [named("type", types)] if types else []
        details += [f"{field} may not be set" for field in ("user", "role") if field in who.values]
        detail = f"{who} set forbidden securityContext.seLinuxOptions: {'; '.join(details)}"
        yield "seLinuxOptions", detail


def _seccomp(pod: Pod) -> Violations:
    if pod.minor < 19:
        domain = "seccomp.security.alpha.kubernetes.io"
        keys = {f"{domain}/pod", *(f"container.{domain}/{c['name']}" for c in pod.containers)}
        if notes := _profile_annotations(pod, keys, "docker/default"):
            yield "seccompProfile", f"forbidden {plural('annotation', notes)} {', '.join(notes)}"
    elif who := pod.setting("seccompProfile.type", _is_unconfined):
        detail = f"{who} must not set securityContext.seccompProfile.type to {quoted(who.values)}"
        yield "seccompProfile", detail


def _sysctls(pod: Pod) -> Violations:
    names = [each["name"] for each in dig(pod.spec, "securityContext", "sysctls") or ()]
    if unsafe := [name for name in names if not _is_allowed(name, _SYSCTLS_SINCE, pod)]:
        yield "forbidden sysctls", ", ".join(unsafe)


def _host_process(pod: Pod) -> Violations:
    if who := pod.setting("windowsOptions.hostProcess", bool):
        yield "hostProcess", f"{who} must not set securityContext.windowsOptions.hostProcess=true"


# -- restricted -------------------------------------------------------------------------------


def _escalation(pod: Pod) -> Violations:
    field = "allowPrivilegeEscalation"
    if not pod.on_windows and (who := pod.lacking(field, lambda value: value is False)):
        yield f"{field} != false", f"{who} must set securityContext.{field}=false"


def _no_capabilities(pod: Pod) -> Violations:
    who = pod.lacking("capabilities", lambda value: "ALL" in (dig(value, "drop") or ()))
    keeping = who and f'{who} must set securityContext.capabilities.drop=["ALL"]'
    detail = "; ".join(filter(None, (keeping, _adding(pod, ["NET_BIND_SERVICE"]))))
    if detail and not pod.on_windows:
        yield "unrestricted capabilities", detail


def _default_proc_mount(pod: Pod) -> Violations:
    if who := pod.setting("procMount", lambda value: value != "Default"):
        yield "procMount", f"{who} must not set securityContext.procMount to {quoted(who.values)}"


def _volume_types(pod: Pod) -> Violations:
    if volumes := [each for each in pod.spec.get("volumes", ()) if _VOLUMES.isdisjoint(each)]:
        types = sorted({min(each.keys() - {"name"}, default="unknown") for each in volumes})
        who = _use("volume", [each["name"] for each in volumes])
        yield "restricted volume types", f"{who} {named('restricted volume type', types)}"


def _non_root(pod: Pod) -> Violations:
    if pod.in_user_namespace:
        return
    if who := pod.setting("runAsNonRoot", lambda value: not value):
        yield "runAsNonRoot != true", f"{who} must not set securityContext.runAsNonRoot=false"
    elif silent := pod.lacking("runAsNonRoot"):
        yield "runAsNonRoot != true", f"pod or {silent} must set securityContext.runAsNonRoot=true"


def _user(pod: Pod) -> Violations:
    if not pod.in_user_namespace and (who := pod.setting("runAsUser", lambda uid: uid == 0)):
        yield "runAsUser=0", f"{who} must not set runAsUser=0"


def _explicit_seccomp(pod: Pod) -> Violations:
    if pod.on_windows:
        return
    if unconfined := list(_seccomp(pod)):
        yield from unconfined
    elif silent := pod.lacking("seccompProfile"):
        what = 'securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
        yield "seccompProfile", f"pod or {silent} must set {what}"


class _Row(NamedTuple):
    check: _Check
    since: int = 0
    replaces: _Check | None = None


_BASELINE: Final = (
    _Row(_app_armor),
    _Row(_capabilities),
    _Row(_host_namespaces),
    _Row(_host_paths),
    _Row(_host_ports),
    _Row(_probe_hosts, since=34),
    _Row(_privileged),
    _Row(_proc_mount),
    _Row(_selinux),
    _Row(_seccomp),
    _Row(_sysctls),
    _Row(_host_process),
)
_RESTRICTED: Final = (
    *_BASELINE,
    _Row(_escalation, since=8),
    _Row(_no_capabilities, since=22, replaces=_capabilities),
    _Row(_default_proc_mount, since=35, replaces=_proc_mount),
    _Row(_volume_types, replaces=_host_paths),
    _Row(_non_root),
    _Row(_user, since=23),
    _Row(_explicit_seccomp, since=19, replaces=_seccomp),
)
_ROWS: Final = {"privileged": (), "baseline": _BASELINE, "restricted": _RESTRICTED}
LEVELS: Final = tuple(_ROWS)
"""The names of the Pod Security levels, the strictest last."""


@lru_cache(maxsize=64)
def _checks(level: str, minor: int) -> list[_Check]:
    rows = [row for row in _ROWS[level] if row.since <= minor]
    return [row.check for row in rows if all(row.check is not other.replaces for other in rows)]


def violations(obj: Object, level: str, minor: int) -> dict[str, str]:
    """Return a pod's or template's violations of a Pod Security `level`, as details by reason.

    The level is taken as Kubernetes v1.`minor` defines it.
    """
    pod = Pod(obj, minor)
    return {reason: detail for check in _checks(level, minor) for reason, detail in check(pod)}
