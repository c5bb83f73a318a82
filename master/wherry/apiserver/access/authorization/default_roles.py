"""The roles and bindings that every cluster has.

`roles/cluster.json` holds the default roles of Kubernetes 1.36, and `roles/controllers.json` its
roles for the controllers that Wherry runs. This file binds them, and lists each right that a
component of Wherry needs beyond the role of its counterpart.
Source: kubernetes `plugin/pkg/auth/authorizer/rbac/bootstrappolicy`.
"""

from collections.abc import Iterator
from importlib.resources import files
from typing import Final

import orjson

from wherry.api import Object
from wherry.apiserver.access.authorization.rule import PolicyRule
from wherry.pki import node_record
from wherry.pki.node_subjects import BOOTSTRAPPERS, HELPERS, HOLLOW_NODES, MASTERS, NODES, SIGNER
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

GROUP: Final = "rbac.authorization.k8s.io"
AUTOUPDATE: Final = "rbac.authorization.kubernetes.io/autoupdate"
OVERLAY_ROLE: Final = "wherry:overlay"
"""The role that 0.6.0 gives to a certificate that all nodes share. It stays, empty, for that
release's API servers. Without it they would take the cluster for one from before RBAC, and make
kube-system's accounts administrators. They also bind it again, but its annotation keeps them from
adding rules."""
_SYSTEM: Final = "kube-system"
_CONTROLLER: Final = "system:controller:"


def _user_subject(name: str) -> Object:
    return {"kind": "User", "apiGroup": GROUP, "name": name}


def _group_subject(name: str) -> Object:
    return {"kind": "Group", "apiGroup": GROUP, "name": name}


def _service_account_subject(name: str) -> Object:
    return {"kind": "ServiceAccount", "name": name, "namespace": _SYSTEM}


def _policy_rule(verbs: str, resource: str, *names: str) -> Object:
    """Return an RBAC rule; `verbs` are separated by spaces, and `names` are `resourceNames`.

    `resource` is written as for kubectl: `leases.coordination.k8s.io`.
    """
    plural, _, group = resource.partition(".")
    return PolicyRule(tuple(verbs.split()), (group,), (plural,), names).to_dict()


_MANAGER: Final = _user_subject("system:kube-controller-manager")
_SCHEDULER: Final = _user_subject("system:kube-scheduler")
_AUTHENTICATED: Final = _group_subject("system:authenticated")
_EVERYBODY: Final = [_AUTHENTICATED, _group_subject("system:unauthenticated")]

_SUBJECTS: Final[dict[str, list[Object]]] = {
    "cluster-admin": [_group_subject(MASTERS)],
    "system:basic-user": [_AUTHENTICATED],
    "system:discovery": [_AUTHENTICATED],
    "system:kube-controller-manager": [_MANAGER],
    "system:kube-dns": [_service_account_subject("kube-dns")],
    "system:kube-scheduler": [_SCHEDULER],
    "system:monitoring": [_group_subject("system:monitoring")],
    "system:node": [],
    "system:node-proxier": [_user_subject(HELPERS["proxy"].user)],
    "system:public-info-viewer": _EVERYBODY,
    "system:service-account-issuer-discovery": [_group_subject("system:serviceaccounts")],
    "system:volume-scheduler": [_SCHEDULER],
    "system::leader-locking-kube-controller-manager": [
        _MANAGER,
        _service_account_subject("kube-controller-manager"),
    ],
    "system::leader-locking-kube-scheduler": [
        _SCHEDULER,
        _service_account_subject("kube-scheduler"),
    ],
}
"""The subjects of each default role's binding, by the role's name."""

_OTHER_BINDINGS: Final = (
    (
        "kube-system/system::extension-apiserver-authentication-reader",
        "extension-apiserver-authentication-reader",
        [_MANAGER, _SCHEDULER],
    ),
    ("wherry:node-bootstrapper", "system:node-bootstrapper", [_group_subject(BOOTSTRAPPERS)]),
    ("wherry:hollow-nodes", "system:node", [_user_subject(HOLLOW_NODES)]),
    # The directory `manifests` is the administrator's, and may hold any object.
    ("wherry:deploy-controller", "cluster-admin", [_service_account_subject("deploy-controller")]),
)

_CONTROLLERS_ALSO: Final = {
    "certificate-controller": [
        _policy_rule("approve sign", "signers.certificates.k8s.io", SIGNER),
        _policy_rule("get", "nodes"),
        _policy_rule("list watch delete", "podcertificaterequests.certificates.k8s.io"),
    ],
    "node-controller": [
        # Reads a node's Lease past the cache before it declares the node lost.
        _policy_rule("get", "leases.coordination.k8s.io"),
        # Gives no node a podCIDR that the overlay has leased to another.
        _policy_rule("list", "subnetleases.wherry.io"),
    ],
    # After a create without an answer, a controller lists to see whether it happened.
    "root-ca-cert-publisher": [_policy_rule("list", "configmaps")],
    "service-account-controller": [_policy_rule("list", "serviceaccounts")],
    # Reads the addresses in use from the Services; upstream's reads IPAddress objects.
    "service-cidrs-controller": [_policy_rule("list", "services")],
    # Reads schemas from the definitions; upstream's reads the OpenAPI documents.
    "validatingadmissionpolicy-status-controller": [
        _policy_rule("get", "customresourcedefinitions.apiextensions.k8s.io")
    ],
}

_PROVISIONS: Final = (
    _policy_rule("get list create patch delete", "persistentvolumes"),
    _policy_rule("get patch", "persistentvolumeclaims"),
    _policy_rule("patch", "persistentvolumeclaims/status"),
)

_OWN_ROLES: Final = {
    "system:cluster-trust-bundle-discovery": (
        [_group_subject("system:serviceaccounts")],
        [_policy_rule("get list watch", "clustertrustbundles.certificates.k8s.io")],
    ),
    "wherry:local-path-provisioner": (
        [_service_account_subject("local-path-provisioner")],
        [
            *_PROVISIONS,
            _policy_rule("get patch", "nodes"),
            _policy_rule("get", "namespaces"),
            _policy_rule("list create", "storageclasses.storage.k8s.io"),
        ],
    ),
    "wherry:volume-hold-controller": (
        [_service_account_subject("volume-hold-controller")],
        [
            _policy_rule("get patch", "persistentvolumes"),
            _policy_rule("get patch", "persistentvolumeclaims"),
        ],
    ),
    "wherry:namespace-fence-controller": (
        [_service_account_subject("namespace-fence-controller")],
        [
            _policy_rule("get", "namespaces"),
            *(
                _policy_rule("list create delete", each)
                for each in ("limitranges", "resourcequotas")
            ),
        ],
    ),
    "wherry:csi-controller": (
        [_service_account_subject("csi-controller")],
        [
            *_PROVISIONS,
            _policy_rule("get", "secrets"),
            _policy_rule("patch", "volumeattachments.storage.k8s.io"),
            _policy_rule("patch", "volumeattachments/status.storage.k8s.io"),
        ],
    ),
    # The overlay with the node's certificate, which NodeRestriction holds to its own lease.
    "wherry:node-network": (
        [_group_subject(NODES)],
        [
            _policy_rule("get list watch", "servicecidrs.networking.k8s.io"),
            _policy_rule("get list watch", "networkconfigs.wherry.io"),
            _policy_rule("list watch create patch delete", "subnetleases.wherry.io"),
        ],
    ),
    "wherry:network-policy": (
        [_user_subject(HELPERS["proxy"].user)],
        [
            _policy_rule("list watch", r)
            for r in ("networkpolicies.networking.k8s.io", "namespaces", "pods")
        ],
    ),
    "wherry:dns": (
        [_user_subject(HELPERS["dns"].user)],
        [
            _policy_rule("list watch", "services"),
            _policy_rule("list watch", "endpointslices.discovery.k8s.io"),
        ],
    ),
    "kube-system/wherry:dns-settings": (
        [_user_subject(HELPERS["dns"].user)],
        [
            _policy_rule("list watch", "configmaps", "kube-dns", "coredns-custom"),
            _policy_rule("create patch", "events"),
        ],
    ),
    # The token controller runs as the manager itself, and patches where upstream's updates.
    "wherry:token-controller": ([_MANAGER], [_policy_rule("patch", "secrets")]),
    "kube-system/wherry:impersonate-controllers": (
        [_MANAGER],
        [_policy_rule("impersonate", "serviceaccounts")],
    ),
    f"{NAMES_NAMESPACE}/wherry:apiserver-names": (
        [_service_account_subject("certificate-controller")],
        [_policy_rule("get", "configmaps", NAMES_CONFIG_MAP)],
    ),
    f"{node_record.NAMESPACE}/wherry:node-records": (
        [_service_account_subject("certificate-controller")],
        [_policy_rule("get create patch", "configmaps")],
    ),
    # A node follows the addresses of the masters.
    "default/wherry:apiserver-endpoints": (
        [_group_subject(NODES)],
        [_policy_rule("list watch", "endpoints", "kubernetes")],
    ),
    # As with kubeadm, a joining machine reads the authority, and checks that its name is free.
    "kube-public/wherry:cluster-info": (
        _EVERYBODY,
        [_policy_rule("get", "configmaps", "cluster-info")],
    ),
    "wherry:get-nodes": ([_group_subject(BOOTSTRAPPERS)], [_policy_rule("get", "nodes")]),
    # For `creates` of hollow rules. As every node at once, the user can read all Secrets anyway.
    "wherry:hollow-rules": (
        [_user_subject(HOLLOW_NODES)],
        [_policy_rule("create", "configmaps"), _policy_rule("create", "secrets")],
    ),
}
"""The subjects and rules of Wherry's own default roles, by `name` or `namespace/name`."""

_METRICS_READERS: Final = ("system:aggregated-metrics-reader", "wherry:metrics-reader")
"""The roles by which `kubectl top` works for those who may view. The first has the name of
metrics-server's role, and so is deleted with that program's manifest."""


def default_roles_and_bindings() -> Iterator[Object]:
    """Yield all default roles and bindings."""
    for role in _load_roles("cluster.json"):
        yield from _role_with_binding(role, _SUBJECTS.get(role["metadata"]["name"]))
    for role in _load_roles("controllers.json"):
        account = role["metadata"]["name"].removeprefix(_CONTROLLER)
        for rule in role["rules"]:
            if "update" in rule["verbs"]:  # Wherry's controllers write by merge patches
                rule["verbs"] = sorted({*rule["verbs"], "patch"})
        role["rules"] += _CONTROLLERS_ALSO.get(account, ())
        yield from _role_with_binding(role, [_service_account_subject(account)])
    for key, (subjects, rules) in _OWN_ROLES.items():
        yield from _role_with_binding(
            {"metadata": _metadata_from_key(key), "rules": rules}, subjects
        )
    retired = _with_bootstrap_metadata({"metadata": {"name": OVERLAY_ROLE}, "rules": None}, "Role")
    retired["metadata"]["annotations"] = {AUTOUPDATE: "false"}
    yield retired
    for name in _METRICS_READERS:
        labels = {f"{GROUP}/aggregate-to-{role}": "true" for role in ("view", "edit", "admin")}
        reads = [
            _policy_rule("get list watch", f"{each}.metrics.k8s.io") for each in ("pods", "nodes")
        ]
        yield from _role_with_binding(
            {"metadata": {"name": name, "labels": labels}, "rules": reads}, None
        )
    for key, name, subjects in _OTHER_BINDINGS:
        yield _build_binding(_metadata_from_key(key), name, subjects)


def _load_roles(name: str) -> list[Object]:
    roles: list[Object] = orjson.loads((files(__package__) / "roles" / name).read_bytes())
    return roles


def _metadata_from_key(key: str) -> Object:
    namespace, _, name = key.rpartition("/")
    return {"name": name, "namespace": namespace} if namespace else {"name": name}


def _role_with_binding(role: Object, subjects: list[Object] | None) -> Iterator[Object]:
    yield _with_bootstrap_metadata(role, "Role")
    if subjects is not None:
        yield _build_binding(role["metadata"], role["metadata"]["name"], subjects)


def _build_binding(meta: Object, role: str, subjects: list[Object]) -> Object:
    ref = {"apiGroup": GROUP, "kind": _scoped_kind_name(meta, "Role"), "name": role}
    binding = {"metadata": meta, **({"subjects": subjects} if subjects else {}), "roleRef": ref}
    return _with_bootstrap_metadata(binding, "RoleBinding")


def _with_bootstrap_metadata(obj: Object, kind: str) -> Object:
    meta = obj["metadata"]
    labels = {"kubernetes.io/bootstrapping": "rbac-defaults", **meta.get("labels", {})}
    return obj | {
        "metadata": {**meta, "labels": labels, "annotations": {AUTOUPDATE: "true"}},
        "apiVersion": f"{GROUP}/v1",
        "kind": _scoped_kind_name(meta, kind),
    }


def _scoped_kind_name(meta: Object, kind: str) -> str:
    return kind if "namespace" in meta else f"Cluster{kind}"
