"""Warnings about pods and pod templates that are allowed and probably a mistake.

Source: `GetWarningsForPod` and `GetWarningsForPodTemplate` of upstream's `pkg/api/pod`.
"""

from collections.abc import Iterator
from typing import Final

from wherry.api import Object
from wherry.kinds.pod.annotations import APP_ARMOR, SECCOMP, SECCOMP_OF
from wherry.kinds.pod.overlapping_paths import overlapping_path_warnings
from wherry.kinds.pod.volume_source import OLD_VOLUMES
from wherry.kinds.rules import names
from wherry.kinds.rules.warnings import (
    DEPRECATED_NODE_LABELS,
    address_list_warnings,
    address_warnings,
    claim_spec_warnings,
    fractional_byte_warnings,
    label_value_warnings,
    node_label_warnings,
    node_selector_term_warnings,
)

_LISTS = ("initContainers", "containers", "ephemeralContainers")
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_HOST_NAME = (
    "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; "
    "a DNS label is recommended"
)
_NO_SELECTOR = "a null labelSelector results in matching no pod"
_SYSCTLS = 'non-functional in v1.11+; use the "sysctls" field instead'
_ANNOTATIONS: Final = {
    "scheduler.alpha.kubernetes.io/critical-pod": (
        'non-functional in v1.16+; use the "priorityClassName" field instead'
    ),
    "security.alpha.kubernetes.io/sysctls": _SYSCTLS,
    "security.alpha.kubernetes.io/unsafe-sysctls": _SYSCTLS,
}
_NO_SECCOMP = 'non-functional in v1.27+; use the "seccompProfile" field instead'
_OLD_APP_ARMOR = 'deprecated since v1.30; use the "appArmorProfile" field instead'


def pod_warnings(obj: Object) -> list[str]:
    """Return the API warnings for a pod: deprecated fields and probable mistakes."""
    meta = obj.get("metadata", {})
    name = meta.get("name", "")
    reasons = names.dns1123_label_errors(name) if name else ()
    found = [f"{_HOST_NAME}: [{' '.join(reasons)}]"] if reasons else []
    return found + _spec_warnings("", meta, obj.get("spec", {}))


def pod_template_warnings(path: str, template: Object) -> list[str]:
    """Return the API warnings for the pod `template` of a workload, located at `path`."""
    return _spec_warnings(f"{path}.", template.get("metadata", {}), template.get("spec", {}))


def _spec_warnings(path: str, meta: Object, spec: Object) -> list[str]:
    at = f"{path}spec"
    found = node_label_warnings(at + ".nodeSelector[{key}]", spec.get("nodeSelector", ()))
    if "affinity" in spec:
        found += _node_affinity_warnings(f"{at}.affinity.nodeAffinity", spec["affinity"])
    if "topologySpreadConstraints" in spec:
        found += _topology_spread_warnings(
            f"{at}.topologySpreadConstraints", spec["topologySpreadConstraints"]
        )
    if "annotations" in meta:
        found += _annotation_warnings(path, meta["annotations"], spec)
    if "volumes" in spec:
        found += _volume_warnings(f"{at}.volumes", spec["volumes"])
    for field, key in (("hostAliases", "ip"), ("imagePullSecrets", "name")):
        if field in spec:
            found += _duplicate_entry_warnings(f"{at}.{field}", spec[field], key)
    if "overhead" in spec:
        found += fractional_byte_warnings(f"{at}.overhead", spec["overhead"])
    found += _all_container_warnings(at, spec)
    if spec.get("terminationGracePeriodSeconds", 0) < 0:
        found.append(
            f"{at}.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and "
            "will be treated as 1"
        )
    if "affinity" in spec:
        found += _pod_affinity_warnings(f"{at}.affinity", spec["affinity"])
    return found + _name_resolution_warnings(at, spec)


def _name_resolution_warnings(path: str, spec: Object) -> list[str]:
    servers = spec.get("dnsConfig", {}).get("nameservers", ())
    found = address_list_warnings(f"{path}.dnsConfig.nameservers", servers)
    for index, alias in enumerate(spec.get("hostAliases", ())):
        found += address_warnings(f"{path}.hostAliases[{index}].ip", alias.get("ip", ""))
    return found


def sent_pod_warnings(pod: Object) -> list[str]:
    """Warn of annotations that a new pod gets fields for."""
    meta = pod.get("metadata", {})
    if "annotations" not in meta or "uid" in meta:
        return []
    of_annotations = _annotation_warnings("", meta["annotations"], pod.get("spec", {}))
    return [text for text in of_annotations if text.endswith(_OLD_APP_ARMOR)]


def _all_container_warnings(path: str, spec: Object) -> list[str]:
    found: list[str] = []
    ports: list[tuple[str, Object]] = []
    for where, container in _containers_with_paths(path, spec):
        found += _container_warnings(where, container)
        for index, port in enumerate(container.get("ports", ())):
            ports.append((f"{where}.ports[{index}]", port))
    return found + _port_warnings(ports)


def _containers_with_paths(path: str, spec: Object) -> Iterator[tuple[str, Object]]:
    for field in _LISTS:
        for index, container in enumerate(spec.get(field, ())):
            yield f"{path}.{field}[{index}]", container


def _node_affinity_warnings(path: str, affinity: Object) -> list[str]:
    wishes = affinity.get("nodeAffinity", {})
    found: list[str] = []
    for index, term in enumerate(wishes.get(_REQUIRED, {}).get("nodeSelectorTerms", ())):
        found += node_selector_term_warnings(f"{path}.{_REQUIRED}.nodeSelectorTerms[{index}]", term)
    for index, wish in enumerate(wishes.get(_PREFERRED, ())):
        at = f"{path}.{_PREFERRED}[{index}].preference"
        term = wish.get("preference", {})
        found += node_selector_term_warnings(at, term) + label_value_warnings(at, term)
    return found


def _topology_spread_warnings(path: str, spreads: list[Object]) -> list[str]:
    found: list[str] = []
    for index, spread in enumerate(spreads):
        key = spread.get("topologyKey", "")
        if key in DEPRECATED_NODE_LABELS:
            found.append(f"{path}[{index}].topologyKey: {key} is {DEPRECATED_NODE_LABELS[key]}")
        if "labelSelector" not in spread:
            found.append(f"{path}[{index}].labelSelector: {_NO_SELECTOR}")
    return found


def _annotation_warnings(path: str, annotations: Object, spec: Object) -> list[str]:
    at = f"{path}metadata.annotations"
    context = spec.get("securityContext", {})
    found = [f"{at}[{key}]: {why}" for key, why in _ANNOTATIONS.items() if key in annotations]
    if SECCOMP in annotations and "seccompProfile" not in context:
        found.append(f"{at}[{SECCOMP}]: {_NO_SECCOMP}")
    for _, container in _containers_with_paths("", spec):
        name = container.get("name", "")
        own = container.get("securityContext", {})
        if f"{SECCOMP_OF}{name}" in annotations and "seccompProfile" not in own:
            found.append(f"{at}[{SECCOMP_OF}{name}]: {_NO_SECCOMP}")
        armed = "appArmorProfile" in own or (path and "appArmorProfile" in context)
        if f"{APP_ARMOR}{name}" in annotations and not armed:
            found.append(f"{at}[{APP_ARMOR}{name}]: {_OLD_APP_ARMOR}")
    return found


def _volume_warnings(path: str, volumes: list[Object]) -> list[str]:
    found = [
        f"{path}[{index}].{'storageOS' if kind == 'storageos' else kind}: {why}"
        for index, volume in enumerate(volumes)
        for kind, why in OLD_VOLUMES.items()
        if kind in volume
    ]
    for index, volume in enumerate(volumes):
        if claim := volume.get("ephemeral", {}).get("volumeClaimTemplate"):
            at = f"{path}[{index}].ephemeral.volumeClaimTemplate.spec"
            found += claim_spec_warnings(at, claim.get("spec", {}))
        found += overlapping_path_warnings(volume)
    return found


def _duplicate_entry_warnings(path: str, entries: list[Object], key: str) -> list[str]:
    found: list[str] = []
    seen: set[str] = set()
    for index, entry in enumerate(entries):
        value = entry.get(key, "")
        if value in seen:
            found.append(f'{path}[{index}].{key}: duplicate {key} "{value}"')
        seen.add(value)
    if key == "name":
        found += [
            f'{path}[{index}].name: invalid empty name ""'
            for index, entry in enumerate(entries)
            if not entry.get("name")
        ]
    return found


def _container_warnings(path: str, container: Object) -> list[str]:
    found: list[str] = []
    resources = container.get("resources")
    if resources:
        for part in ("limits", "requests"):
            found += fractional_byte_warnings(f"{path}.resources.{part}", resources.get(part, {}))
    env = container.get("env", ())
    if len(env) > 1:
        seen: set[str] = set()
        for index, variable in enumerate(env):
            name = variable.get("name", "")
            if name in seen and _overrides_earlier_value(variable, f"$({name})"):
                found.append(
                    f'{path}.env[{index}]: hides previous definition of "{name}", which may be '
                    "dropped when using apply"
                )
            seen.add(name)
    return found


def _overrides_earlier_value(variable: Object, reference: str) -> bool:
    """Tell whether a repeated variable replaces the earlier value rather than extending it."""
    value = variable.get("value", "")
    return "valueFrom" in variable or value == reference or reference not in value


def _port_warnings(ports: list[tuple[str, Object]]) -> list[str]:
    found: list[str] = []
    known: dict[tuple[int, str], list[tuple[str, Object]]] = {}
    named: dict[str, str] = {}
    for at, port in ports:
        key = (port.get("containerPort", 0), port.get("protocol") or "TCP")
        name = port.get("name", "")
        if port.get("hostIP") and not port.get("hostPort"):
            found.append(
                f"{at}: hostIP set without hostPort: {{Name:{name} HostPort:0 "
                f"ContainerPort:{key[0]} Protocol:{key[1]} HostIP:{port['hostIP']}}}"
            )
        if name and (first := named.setdefault(name, at)) != at:
            found.append(
                f'{at}: duplicate port name "{name}" with {first}, services and probes that '
                f"select ports by name will use {first}"
            )
        others = known.setdefault(key, [])
        # Only the first few are reported: a pod with more of the same port is a mistake anyway.
        for other_at, other in others[:8]:
            found += _port_conflict_warnings(at, port, other_at, other)
        others.append((at, port))
    return found


def _port_conflict_warnings(at: str, port: Object, other_at: str, other: Object) -> list[str]:
    """Warn if two definitions of one container port are duplicate, overlapping or ambiguous."""
    ip = port.get("hostIP", "")
    other_ip = other.get("hostIP", "")
    number = port.get("hostPort", 0)
    other_number = other.get("hostPort", 0)
    if ip == other_ip and number == other_number:
        how = "duplicate"
    elif not number or not other_number:
        how = "overlapping"
    elif number == other_number and bool(ip) != bool(other_ip):
        how = "dangerously ambiguous"
    else:
        return []
    return [f"{at}: {how} port definition with {other_at}"]


def _pod_affinity_warnings(path: str, affinity: Object) -> list[str]:
    found: list[str] = []
    for kind in ("podAffinity", "podAntiAffinity"):
        terms = affinity.get(kind, {})
        for index, term in enumerate(terms.get(_REQUIRED, ())):
            if "labelSelector" not in term:
                found.append(f"{path}.{kind}.{_REQUIRED}[{index}].labelSelector: {_NO_SELECTOR}")
        for index, wish in enumerate(terms.get(_PREFERRED, ())):
            if "labelSelector" not in wish.get("podAffinityTerm", {}):
                at = f"{path}.{kind}.{_PREFERRED}[{index}].podAffinityTerm"
                found.append(f"{at}.labelSelector: {_NO_SELECTOR}")
    return found
