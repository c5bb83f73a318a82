"""The roles and bindings that every cluster has.

`roles/cluster.json` holds the default roles of Kubernetes 1.36, and `roles/controllers.json` its
roles for the controllers that Wherry runs. This file binds them, and lists each right that a
component of Wherry needs beyond the role of its counterpart.
Source: kubernetes `plugin/pkg/auth/authorizer/rbac/bootstrappolicy`.
"""

from collections.abc import Iterable, Iterator
from importlib.resources import files
from typing import Final

import orjson

from wherry.api import Object
from wherry.apiserver.access.authorization.rule import Rule
from wherry.pki.node import BOOTSTRAPPERS, HELPERS, HOLLOW_NODES, MASTERS, NODES, SIGNER
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

GROUP: Final = "rbac.authorization.k8s.io"
AUTOUPDATE: Final = "rbac.authorization.kubernetes.io/autoupdate"
OVERLAY_ROLE: Final = "wherry:overlay"
UPGRADE_BINDING: Final = "wherry:upgrade"
_SYSTEM: Final = "kube-system"
_CONTROLLER: Final = "system:controller:"


def _user(name: str) -> Object:
    return {"kind": "User", "apiGroup": GROUP, "name": name}


def _group(name: str) -> Object:
    return {"kind": "Group", "apiGroup": GROUP, "name": name}


def _account(name: str) -> Object:
    return {"kind": "ServiceAccount", "name": name, "namespace": _SYSTEM}


def _rule(verbs: str, resource: str, *names: str) -> Object:
    """Return an RBAC rule; `verbs` are separated by spaces, and `names` are `resourceNames`.

    `resource` is written as for kubectl: `leases.coordination.k8s.io`.
    """
    plural, _, group = resource.partition(".")
    return Rule(tuple(verbs.split()), (group,), (plural,), names).to_dict()


_MANAGER: Final = _user("system:kube-controller-manager")
_SCHEDULER: Final = _user("system:kube-scheduler")
_AUTHENTICATED: Final = _group("system:authenticated")
_EVERYBODY: Final = [_AUTHENTICATED, _group("system:unauthenticated")]

_SUBJECTS: Final[dict[str, list[Object]]] = {
    "cluster-admin": [_group(MASTERS)],
    "system:basic-user": [_AUTHENTICATED],
    "system:discovery": [_AUTHENTICATED],
    "system:kube-controller-manager": [_MANAGER],
    "system:kube-dns": [_account("kube-dns")],
    "system:kube-scheduler": [_SCHEDULER],
    "system:monitoring": [_group("system:monitoring")],
    "system:node": [],
    "system:node-proxier": [_user(HELPERS["proxy"].user)],
    "system:public-info-viewer": _EVERYBODY,
    "system:service-account-issuer-discovery": [_group("system:serviceaccounts")],
    "system:volume-scheduler": [_SCHEDULER],
    "system::leader-locking-kube-controller-manager": [
        _MANAGER,
        _account("kube-controller-manager"),
    ],
    "system::leader-locking-kube-scheduler": [_SCHEDULER, _account("kube-scheduler")],
}
"""The subjects of each default role's binding, by the role's name."""

_OTHER_BINDINGS: Final = (
    (
        "kube-system/system::extension-apiserver-authentication-reader",
        "extension-apiserver-authentication-reader",
        [_MANAGER, _SCHEDULER],
    ),
    ("wherry:node-bootstrapper", "system:node-bootstrapper", [_group(BOOTSTRAPPERS)]),
    ("wherry:hollow-nodes", "system:node", [_user(HOLLOW_NODES)]),
    # The directory `manifests` is the administrator's, and may hold any object.
    ("wherry:deploy-controller", "cluster-admin", [_account("deploy-controller")]),
)

_CONTROLLERS_ALSO: Final = {
    "certificate-controller": [
        _rule("approve sign", "signers.certificates.k8s.io", SIGNER),
        _rule("get", "nodes"),
        _rule("list watch delete", "podcertificaterequests.certificates.k8s.io"),
    ],
    # Reads a node's Lease past the cache before it declares the node lost.
    "node-controller": [_rule("get", "leases.coordination.k8s.io")],
    # After a create without an answer, a controller lists to see whether it happened.
    "root-ca-cert-publisher": [_rule("list", "configmaps")],
    "service-account-controller": [_rule("list", "serviceaccounts")],
    # Reads the addresses in use from the Services; upstream's reads IPAddress objects.
    "service-cidrs-controller": [_rule("list", "services")],
    # Reads schemas from the definitions; upstream's reads the OpenAPI documents.
    "validatingadmissionpolicy-status-controller": [
        _rule("get", "customresourcedefinitions.apiextensions.k8s.io")
    ],
}

_PROVISIONS: Final = (
    _rule("get list create patch delete", "persistentvolumes"),
    _rule("get patch", "persistentvolumeclaims"),
    _rule("patch", "persistentvolumeclaims/status"),
)

_OWN_ROLES: Final = {
    "system:cluster-trust-bundle-discovery": (
        [_group("system:serviceaccounts")],
        [_rule("get list watch", "clustertrustbundles.certificates.k8s.io")],
    ),
    "wherry:local-path-provisioner": (
        [_account("local-path-provisioner")],
        [
            *_PROVISIONS,
            _rule("get patch", "nodes"),
            _rule("list create", "storageclasses.storage.k8s.io"),
        ],
    ),
    "wherry:volume-hold-controller": (
        [_account("volume-hold-controller")],
        [_rule("get patch", "persistentvolumes"), _rule("get patch", "persistentvolumeclaims")],
    ),
    "wherry:namespace-fence-controller": (
        [_account("namespace-fence-controller")],
        [
            _rule("get", "namespaces"),
            *(_rule("list create delete", each) for each in ("limitranges", "resourcequotas")),
        ],
    ),
    "wherry:csi-controller": (
        [_account("csi-controller")],
        [
            *_PROVISIONS,
            _rule("get", "secrets"),
            _rule("patch", "volumeattachments.storage.k8s.io"),
            _rule("patch", "volumeattachments/status.storage.k8s.io"),
        ],
    ),
    OVERLAY_ROLE: (
        [_user(HELPERS["overlay"].user)],
        [
            _rule("get list watch patch", "nodes"),  # NodeRestriction leaves it spec.podCIDR
            _rule("get list watch", "networkconfigs.wherry.io"),
            _rule("get list watch create update patch delete", "subnetleases.wherry.io"),
            _rule("create patch", "events"),
        ],
    ),
    # The overlay with the node's certificate, which NodeRestriction holds to its own lease.
    "wherry:node-network": (
        [_group(NODES)],
        [
            _rule("get", "servicecidrs.networking.k8s.io"),
            _rule("get list watch", "networkconfigs.wherry.io"),
            _rule("list watch create patch delete", "subnetleases.wherry.io"),
        ],
    ),
    "wherry:network-policy": (
        [_user(HELPERS["proxy"].user)],
        [
            _rule("list watch", r)
            for r in ("networkpolicies.networking.k8s.io", "namespaces", "pods")
        ],
    ),
    "wherry:dns": (
        [_user(HELPERS["dns"].user)],
        [_rule("list watch", "services"), _rule("list watch", "endpointslices.discovery.k8s.io")],
    ),
    "kube-system/wherry:dns-settings": (
        [_user(HELPERS["dns"].user)],
        [
            _rule("list watch", "configmaps", "kube-dns", "coredns-custom"),
            _rule("create patch", "events"),
        ],
    ),
    # The token controller runs as the manager itself, and patches where upstream's updates.
    "wherry:token-controller": ([_MANAGER], [_rule("patch", "secrets")]),
    "kube-system/wherry:impersonate-controllers": (
        [_MANAGER],
        [_rule("impersonate", "serviceaccounts")],
    ),
    f"{NAMES_NAMESPACE}/wherry:apiserver-names": (
        [_account("certificate-controller")],
        [_rule("get", "configmaps", NAMES_CONFIG_MAP)],
    ),
    # A node follows the addresses of the masters.
    "default/wherry:apiserver-endpoints": (
        [_group(NODES)],
        [_rule("list watch", "endpoints", "kubernetes")],
    ),
    # As with kubeadm, a joining machine reads the authority, and checks that its name is free.
    "kube-public/wherry:cluster-info": (_EVERYBODY, [_rule("get", "configmaps", "cluster-info")]),
    "wherry:get-nodes": ([_group(BOOTSTRAPPERS)], [_rule("get", "nodes")]),
    # For `creates` of hollow rules. As every node at once, the user can read all Secrets anyway.
    "wherry:hollow-rules": (
        [_user(HOLLOW_NODES)],
        [_rule("create", "configmaps"), _rule("create", "secrets")],
    ),
}
"""The subjects and rules of Wherry's own default roles, by `name` or `namespace/name`."""

_METRICS_READERS: Final = ("system:aggregated-metrics-reader", "wherry:metrics-reader")
"""The roles by which `kubectl top` works for those who may view. The first has the name of
metrics-server's role, and so is deleted with that program's manifest."""


def default_objects() -> Iterator[Object]:
    """Yield all default roles and bindings."""
    for role in _load("cluster.json"):
        yield from _bound(role, _SUBJECTS.get(role["metadata"]["name"]))
    for role in _load("controllers.json"):
        account = role["metadata"]["name"].removeprefix(_CONTROLLER)
        for rule in role["rules"]:
            if "update" in rule["verbs"]:  # Wherry's controllers write by merge patches
                rule["verbs"] = sorted({*rule["verbs"], "patch"})
        role["rules"] += _CONTROLLERS_ALSO.get(account, ())
        yield from _bound(role, [_account(account)])
    for key, (subjects, rules) in _OWN_ROLES.items():
        yield from _bound({"metadata": _metadata(key), "rules": rules}, subjects)
    for name in _METRICS_READERS:
        labels = {f"{GROUP}/aggregate-to-{role}": "true" for role in ("view", "edit", "admin")}
        reads = [_rule("get list watch", f"{each}.metrics.k8s.io") for each in ("pods", "nodes")]
        yield from _bound({"metadata": {"name": name, "labels": labels}, "rules": reads}, None)
    for key, name, subjects in _OTHER_BINDINGS:
        yield _binding(_metadata(key), name, subjects)


def upgrade_binding(accounts: Iterable[str]) -> Object:
    """Return the cluster-admin binding for a cluster that was created without RBAC.

    The subjects are the controller manager and the ServiceAccounts `accounts` of kube-system. The
    accounts are listed one by one, because their group also includes `default` and the controllers.
    """
    subjects = [_MANAGER, *(_account(name) for name in accounts if name != "default")]
    return _binding({"name": UPGRADE_BINDING}, "cluster-admin", subjects)


def _load(name: str) -> list[Object]:
    roles: list[Object] = orjson.loads((files(__package__) / "roles" / name).read_bytes())
    return roles


def _metadata(key: str) -> Object:
    namespace, _, name = key.rpartition("/")
    return {"name": name, "namespace": namespace} if namespace else {"name": name}


def _bound(role: Object, subjects: list[Object] | None) -> Iterator[Object]:
    yield _completed(role, "Role")
    if subjects is not None:
        yield _binding(role["metadata"], role["metadata"]["name"], subjects)


def _binding(meta: Object, role: str, subjects: list[Object]) -> Object:
    ref = {"apiGroup": GROUP, "kind": _scoped(meta, "Role"), "name": role}
    binding = {"metadata": meta, **({"subjects": subjects} if subjects else {}), "roleRef": ref}
    return _completed(binding, "RoleBinding")


def _completed(obj: Object, kind: str) -> Object:
    meta = obj["metadata"]
    labels = {"kubernetes.io/bootstrapping": "rbac-defaults", **meta.get("labels", {})}
    return obj | {
        "metadata": {**meta, "labels": labels, "annotations": {AUTOUPDATE: "true"}},
        "apiVersion": f"{GROUP}/v1",
        "kind": _scoped(meta, kind),
    }


def _scoped(meta: Object, kind: str) -> str:
    return kind if "namespace" in meta else f"Cluster{kind}"
