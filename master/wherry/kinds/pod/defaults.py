"""Defaults of pods: `SetDefaults_PodSpec`, `SetDefaults_Container` and the like.

The tables follow the types; defaults that depend on two fields are in the functions below them.
"""

import re
from collections.abc import Iterator

from wherry.api import Object
from wherry.kinds.pod.resources import default_pod_level
from wherry.kinds.rules.defaulting import NOTHING, Defaults

CONTAINER_LISTS = ("initContainers", "containers", "ephemeralContainers")
_MODE = 0o644
_WORD = "[a-zA-Z0-9]++(?:-++[a-zA-Z0-9]++)*+"
_PART = "[a-z0-9]++(?:(?:__|[._]|-++)[a-z0-9]++)*+"
_HOST = re.compile(rf"(?:{_WORD}(?:\.{_WORD})*+|\[[a-fA-F0-9:]++])(?::[0-9]++)?")
_PATH = re.compile(f"{_PART}(?:/{_PART})*+")
"""An image's name is `[HOST/]PATH[:TAG][@DIGEST]`.

Source: the grammar of `distribution/reference`.
"""
_IMAGE_ID = re.compile("[a-f0-9]{64}")
_MAX_PATH = 255


def default_pod(spec: Object) -> None:
    """Apply the defaults of a Pod's spec in place, including those that templates do not get."""
    POD.apply(spec)


def default_template(template: Object) -> None:
    """Default a pod template, and drop the `creationTimestamp` that old clients send."""
    template.setdefault("metadata", {}).pop("creationTimestamp", None)
    POD_SPEC.apply(template.setdefault("spec", {}))


def all_containers(spec: Object) -> Iterator[Object]:
    """Yield the init, app and ephemeral containers of a pod spec."""
    for field in CONTAINER_LISTS:
        yield from spec.get(field, ())


# -- what no table can say ------------------------------------------------------------------


def default_pull_policy(image: str) -> str:
    """Return an image's default pull policy: Always for `:latest` or no tag, else IfNotPresent."""
    name = image.removesuffix(":latest")
    if ":" in name.rpartition("/")[2] or _IMAGE_ID.fullmatch(image):
        return "IfNotPresent"
    first, slash, rest = name.partition("/")
    has_host = slash and (first != first.lower() or first == "localhost" or {".", ":"} & {*first})
    path = rest if has_host and _HOST.fullmatch(first) else name if slash else f"library/{name}"
    return "Always" if len(path) <= _MAX_PATH and _PATH.fullmatch(path) else "IfNotPresent"


def _default_container(container: Object) -> None:
    if not container.get("imagePullPolicy"):
        container["imagePullPolicy"] = default_pull_policy(container.get("image", ""))


def _default_pod_spec(spec: Object) -> None:
    account = spec.get("serviceAccountName") or spec.get("serviceAccount")
    if account:
        spec["serviceAccountName"] = spec["serviceAccount"] = account


def _default_volume(volume: Object) -> None:
    if len(volume) <= ("name" in volume):
        volume["emptyDir"] = {}
    image = volume.get("image")
    if image is not None and not image.get("pullPolicy"):
        image["pullPolicy"] = default_pull_policy(image.get("reference", ""))


def _default_pod_only_fields(spec: Object) -> None:
    POD_SPEC.apply(spec)
    for field in ("containers", "initContainers"):
        for container in spec.get(field, ()):
            _default_requests_to_limits(container["resources"])
            if spec.get("hostNetwork"):
                _default_host_ports(container)
    if spec.get("resources"):
        default_pod_level(spec)


def _default_host_ports(container: Object) -> None:
    """Default `hostPort` to `containerPort`, for a pod with `hostNetwork`."""
    for port in container.get("ports", ()):
        if port.get("containerPort") and not port.get("hostPort"):
            port["hostPort"] = port["containerPort"]


def _default_requests_to_limits(resources: Object) -> None:
    """Default each missing resource request to its limit."""
    limits = resources.get("limits")
    if limits:
        resources["requests"] = {**limits, **resources.get("requests", {})}


# -- the tables -----------------------------------------------------------------------------

_HTTP_GET = Defaults(empty={"path": "/", "scheme": "HTTP"})
_PROBE = Defaults(
    empty={"timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3},
    within={"httpGet": _HTTP_GET, "grpc": Defaults(absent={"service": ""})},
)
_HOOK = Defaults(within={"httpGet": _HTTP_GET})
_FIELD_REF = Defaults(empty={"apiVersion": "v1"})
_DIVISOR = Defaults(absent={"divisor": "0"})
_VALUE_FROM = Defaults(
    within={
        "fieldRef": _FIELD_REF,
        "resourceFieldRef": _DIVISOR,
        "fileKeyRef": Defaults(absent={"optional": False}),
    }
)
_CONTAINER = Defaults(
    empty={
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
    },
    made={"resources": NOTHING},
    within={
        "ports": Defaults(empty={"protocol": "TCP"}),
        "env": Defaults(within={"valueFrom": _VALUE_FROM}),
        "livenessProbe": _PROBE,
        "readinessProbe": _PROBE,
        "startupProbe": _PROBE,
        "lifecycle": Defaults(within={"postStart": _HOOK, "preStop": _HOOK}),
    },
    then=_default_container,
)
_FILES = Defaults(absent={"defaultMode": _MODE})
_DOWNWARD_FILES = Defaults(within={"fieldRef": _FIELD_REF, "resourceFieldRef": _DIVISOR})
_PROJECTED = Defaults(
    within={
        "serviceAccountToken": Defaults(absent={"expirationSeconds": 3600}),
        "downwardAPI": Defaults(within={"items": _DOWNWARD_FILES}),
    }
)
RBD = Defaults(empty={"pool": "rbd", "user": "admin", "keyring": "/etc/ceph/keyring"})
ISCSI = Defaults(empty={"iscsiInterface": "default"})
AZURE_DISK = Defaults(
    absent={"cachingMode": "ReadWrite", "kind": "Shared", "fsType": "ext4", "readOnly": False}
)
SCALE_IO = Defaults(empty={"storageMode": "ThinProvisioned", "fsType": "xfs"})
HOST_PATH = Defaults(absent={"type": ""})
CLAIM_SPEC = Defaults(absent={"volumeMode": "Filesystem"})
_VOLUME = Defaults(
    within={
        "secret": _FILES,
        "configMap": _FILES,
        "downwardAPI": Defaults(absent={"defaultMode": _MODE}, within={"items": _DOWNWARD_FILES}),
        "projected": Defaults(absent={"defaultMode": _MODE}, within={"sources": _PROJECTED}),
        "hostPath": HOST_PATH,
        "rbd": RBD,
        "iscsi": ISCSI,
        "azureDisk": AZURE_DISK,
        "scaleIO": SCALE_IO,
        "ephemeral": Defaults(within={"volumeClaimTemplate": Defaults(made={"spec": CLAIM_SPEC})}),
    },
    then=_default_volume,
)
POD_SPEC = Defaults(
    empty={
        "restartPolicy": "Always",
        "dnsPolicy": "ClusterFirst",
        "schedulerName": "default-scheduler",
    },
    absent={"terminationGracePeriodSeconds": 30},
    made={"securityContext": NOTHING},
    within={
        "containers": _CONTAINER,
        "initContainers": _CONTAINER,
        "ephemeralContainers": _CONTAINER,
        "volumes": _VOLUME,
    },
    then=_default_pod_spec,
)
POD = Defaults(
    absent={"enableServiceLinks": True},
    then=_default_pod_only_fields,
)
