"""Default roles and OpenAPI documents beside those of a real kube-apiserver.

Each side becomes a set of lines. A line that Wherry `lacks` or `adds` must match a pattern here.
"""

import http.client
import json
import re
import ssl
from contextlib import closing
from itertools import product

import pytest

from comparelib import servers
from support.pki.certificates import TestPki
from support.programs import missing
from wherry.api.version import MINOR

pytestmark = pytest.mark.needs("etcd")

RBAC = "/apis/rbac.authorization.k8s.io/v1/"
RBAC_PLURALS = ("roles", "rolebindings", "clusterroles", "clusterrolebindings")
CONTROLLER = "clusterroles system:controller:"
ON_PURPOSE = (  # tests/compare.md has the reasons
    (
        r"adds \w+ (\S+/)?(wherry:\S+|system:(aggregated-metrics-reader|"
        r"cluster-trust-bundle-discovery))"
    ),
    r"lacks \w+ \S*system:controller:(bootstrap-signer|cloud-provider|(route|ttl)-controller)",
    (
        r"lacks \w+ system:controller:(legacy-service-account-token-cleaner|"
        r"selinux-warning-controller)"
    ),
    r"lacks rolebindings \S+: ServiceAccount kube-system/leader-election-controller",
    rf"lacks {CONTROLLER}endpoint-controller: create endpoints/restricted",
    rf"adds {CONTROLLER}\S+: patch \S+",
    (
        rf"adds {CONTROLLER}certificate-controller: (get nodes|\w+ podcertificate\S+|.* "
        r"wherry.io/node)"
    ),
    rf"adds {CONTROLLER}node-controller: (get leases|list subnetleases)\S+",
    rf"adds {CONTROLLER}root-ca-cert-publisher: list configmaps",
    rf"adds {CONTROLLER}service-(account|cidrs)-controller: list service(account)?s",
    rf"adds {CONTROLLER}validatingadmissionpolicy\S+: get customresourcedefinitions\S+",
    r"adds (type \S*wherry\S+|\w+ /apis/(wherry.io|certificates.k8s.io/v1beta1)/\S+)",
    r"lacks get \S*(/watch/\S+|/)",
    r"lacks type \S+apimachinery\S+\.(API\w+|GroupVersionForDiscovery|Server\w+|WatchEvent|Info)",
    r"lacks \w+ /\S+: parameter (pretty|orphanDependents|path|ignoreStoreReadError\w+)",
    r"lacks delete /\S+: parameter sendInitialEvents",
    r"lacks type \S+: x-kubernetes-unions .*",
    r'lacks field \S+: ((items|additionalProperties) )*default (""|0|false|\{\})',
    r"lacks field \S+\.(AzureDisk|ISCSI|RBD|ScaleIO)\w*VolumeSource\.\w+: default .*",
    r"lacks field \S+(ReplicationControllerSpec.replicas|DeviceToleration.operator): default .*",
)
NEWER = (  # they count only while the compared kube-apiserver is older than Wherry's API
    r"adds (type|field) \S+",
    r"adds field \S+: enum .*",
    r"adds \w+ /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolic\S+",
    r"(adds|lacks) type \S+: required .*",
    r"(adds|lacks) type \S+DeleteOptions: x-kubernetes-group-version-kind .*",
    r'lacks field \S+(Spec.request|Status.certificate|Status.details): \S+list-type "atomic"',
    r"adds \w+ system:controller:device-taint-eviction-controller",
    r"adds clusterroles system:(node|aggregate-to-edit): \w+ events.events.k8s.io",
    r"adds clusterroles system:aggregate-to-view: (get|list|watch) events.events.k8s.io",
    r"adds clusterroles system:monitoring: get /(flagz|statusz)",
    r"adds clusterroles \S+:(kube-scheduler|resource-claim-controller): \w+ resourceclaims\S+",
    rf"adds {CONTROLLER}pvc-protection-controller: update persistentvolumeclaims/status",
    rf"lacks {CONTROLLER}(expand-controller|persistent-volume-binder): get services",
    r"lacks roles kube-system/system::leader-locking\S+: \w+ configmaps.*",
)


def read_documents(start, directory):
    pki = TestPki(directory)
    admin = pki.admin()
    tls = ssl.create_default_context(cafile=admin.ca)
    tls.load_cert_chain(admin.cert, admin.key)
    with (
        start(directory, pki.files("apiserver", server=True)) as server,
        closing(http.client.HTTPSConnection("127.0.0.1", server.port, context=tls)) as connection,
    ):

        def get(path):
            connection.request("GET", path)
            return json.load(connection.getresponse())

        return {
            "minor": int(get("/version")["minor"].rstrip("+")),
            "rbac": {plural: get(RBAC + plural)["items"] for plural in RBAC_PLURALS},
            "v2": get("/openapi/v2"),
            "v3": [get(f"/openapi/v3/{path}") for path in get("/openapi/v3")["paths"]],
        }


@pytest.fixture(scope="module")
def both(tmp_path_factory):
    if servers.find("kube-apiserver") is None:
        missing("kube-apiserver", "run scripts/programs")
    starts = (servers.wherry, servers.kubernetes)
    return [read_documents(start, tmp_path_factory.mktemp("documents")) for start in starts]


def key_of(named):
    return f"{named.get('namespace', '')}/{named['name']}".lstrip("/")


def rbac_lines(obj):
    for rule in obj.get("rules") or ():
        targets = rule.get("nonResourceURLs") or [
            ".".join(each).rstrip(".") for each in product(rule["resources"], rule["apiGroups"])
        ]
        for each in product(rule["verbs"], targets, rule.get("resourceNames", [""])):
            yield " ".join(each).strip()
    for subject in obj.get("subjects", ()):
        yield f"{subject['kind']} {key_of(subject)}"
    rest = [obj.get("roleRef"), obj.get("aggregationRule"), obj["metadata"].get("labels")]
    yield json.dumps(rest, sort_keys=True)


def default_roles(documents):
    for plural, items in documents["rbac"].items():
        for obj in items:
            yield f"{plural} {key_of(obj['metadata'])}", set(rbac_lines(obj))


def schema_lines(schema):
    for key, value in schema.items():
        if key == "allOf":
            yield from schema_lines(*value)
        elif key in ("items", "additionalProperties"):
            yield from (f"{key} {line}" for line in schema_lines(value))
        elif key not in ("description", "properties"):
            for each in value if isinstance(value, list) else [value]:
                yield f"{key} {json.dumps(each, sort_keys=True)}"


def openapi_parts(document, schemas):
    for name, schema in schemas.items():
        yield f"type {name}", set(schema_lines(schema))
        for field, part in schema.get("properties", {}).items():
            yield f"field {name}.{field}", set(schema_lines(part))
    shared = {f"#/parameters/{k}": v for k, v in document.get("parameters", {}).items()}
    for path, item in document["paths"].items():
        for method in item.keys() - {"parameters"}:
            operation = item[method]
            parameters = [*item.get("parameters", ()), *operation.get("parameters", ())]
            lines = {f"parameter {shared.get(p.get('$ref'), p)['name']}" for p in parameters}
            lines |= {f"response {code}" for code in operation["responses"]}
            lines |= set(schema_lines({k: v for k, v in operation.items() if k.startswith("x-")}))
            yield f"{method} {path}", lines


def openapi_v2(documents):
    return openapi_parts(documents["v2"], documents["v2"]["definitions"])


def openapi_v3(documents):
    for document in documents["v3"]:
        yield from openapi_parts(document, document["components"].get("schemas", {}))


def only_in(first, second):
    for name, lines in first.items():
        if name in second:
            yield from (f"{name}: {line}" for line in lines - second[name])
        elif not name.startswith("field ") or f"type {name[6:].rpartition('.')[0]}" in second:
            yield name


@pytest.mark.parametrize("parts_of", [default_roles, openapi_v2, openapi_v3])
def test_every_difference_from_kube_apiserver_is_listed(both, parts_of):
    ours, theirs = (dict(parts_of(documents)) for documents in both)
    assert len(theirs) > 100
    known = re.compile("|".join(ON_PURPOSE + NEWER * (both[1]["minor"] < int(MINOR))))
    found = [f"adds {line}" for line in only_in(ours, theirs)]
    found += [f"lacks {line}" for line in only_in(theirs, ours)]
    unknown = sorted(line for line in found if not known.fullmatch(line))
    assert not unknown, "\n".join(unknown)
