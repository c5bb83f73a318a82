"""Discovery documents follow from the rows."""

import base64
import gzip
from typing import Any

import orjson
import pytest

from support.apiserver.documents import CATALOGUE, DISCOVERY
from wherry.api import kinds
from wherry.apiserver.documents.discovery import Discovery, preferred_discovery_version
from wherry.apiserver.documents.document import CachedDocument
from wherry.kinds.catalogue import BUILT_IN, Catalogue


def read(document: CachedDocument | None) -> Any:
    assert document is not None
    assert gzip.decompress(document.gzipped_body) == document.body
    return orjson.loads(document.body)


def test_legacy_discovery_lists_api_versions_and_groups() -> None:
    core = read(DISCOVERY.api_versions("192.0.2.1:6443"))
    assert core == {
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [
            {"clientCIDR": "0.0.0.0/0", "serverAddress": "192.0.2.1:6443"}
        ],
    }
    groups = read(DISCOVERY.api_group_list())["groups"]
    assert [group["name"] for group in groups] == [
        "apps",
        "batch",
        "autoscaling",
        "policy",
        "scheduling.k8s.io",
        "node.k8s.io",
        "networking.k8s.io",
        "discovery.k8s.io",
        "wherry.io",
        "storage.k8s.io",
        "resource.k8s.io",
        "rbac.authorization.k8s.io",
        "certificates.k8s.io",
        "coordination.k8s.io",
        "flowcontrol.apiserver.k8s.io",
        "admissionregistration.k8s.io",
        "apiregistration.k8s.io",
        "apiextensions.k8s.io",
        "events.k8s.io",
        "authentication.k8s.io",
        "authorization.k8s.io",
        "metrics.k8s.io",
    ]
    apps = {"groupVersion": "apps/v1", "version": "v1"}
    assert groups[0] == {"name": "apps", "versions": [apps], "preferredVersion": apps}
    assert read(DISCOVERY.api_group("apps"))["kind"] == "APIGroup"


def test_unserved_group_or_version_has_no_discovery_document() -> None:
    assert DISCOVERY.api_group("") is None
    assert DISCOVERY.api_group("extensions") is None
    assert DISCOVERY.api_resource_list("apps", "v2") is None
    assert DISCOVERY.api_resource_list("", "v2") is None


def entries(group: str = "", version: str = "v1") -> dict[str, Any]:
    document = read(DISCOVERY.api_resource_list(group, version))
    return {entry["name"]: entry for entry in document["resources"]}


def test_core_group_discovery_lists_resources_and_subresources() -> None:
    listed = entries()
    digest = listed["pods"].pop("storageVersionHash")
    assert len(base64.b64decode(digest)) == 8
    assert listed["pods"] == {
        "name": "pods",
        "singularName": "pod",
        "namespaced": True,
        "kind": "Pod",
        "verbs": [
            "create",
            "delete",
            "deletecollection",
            "get",
            "list",
            "patch",
            "update",
            "watch",
        ],
        "shortNames": ["po"],
        "categories": ["all"],
    }
    assert listed["pods/log"] == {
        "name": "pods/log",
        "singularName": "",
        "namespaced": True,
        "kind": "Pod",
        "verbs": ["get"],
    }


def test_subresource_discovery_names_the_group_and_version_of_its_body() -> None:
    """`kubectl drain` looks for the group and version of pods/eviction here."""
    listed = entries()
    found = {name: [listed[name].get(k) for k in ("group", "version", "kind")] for name in listed}
    assert found["pods/eviction"] == ["policy", "v1", "Eviction"]
    assert found["pods/exec"] == [None, None, "PodExecOptions"]
    for name in ("Pod", "Service", "Node"):
        assert found[f"{name.lower()}s/proxy"] == [None, None, f"{name}ProxyOptions"]
        verbs = listed[f"{name.lower()}s/proxy"]["verbs"]
        assert verbs == ["create", "delete", "get", "patch", "update"]
    assert found["replicationcontrollers/scale"] == ["autoscaling", "v1", "Scale"]
    assert found["serviceaccounts/token"] == ["authentication.k8s.io", "v1", "TokenRequest"]
    scale = entries("apps")["deployments/scale"]
    assert (scale["group"], scale["kind"]) == ("autoscaling", "Scale")


def test_reviews_can_only_be_created() -> None:
    listed = entries("authorization.k8s.io")
    assert set(listed) == {
        "localsubjectaccessreviews",
        "subjectaccessreviews",
        "selfsubjectaccessreviews",
        "selfsubjectrulesreviews",
    }
    assert all(entry["verbs"] == ["create"] for entry in listed.values())
    namespaced = [name for name, entry in listed.items() if entry["namespaced"]]
    assert namespaced == ["localsubjectaccessreviews"]
    assert not any("storageVersionHash" in entry for entry in listed.values())


@pytest.mark.parametrize("version", ["v2", "v2beta1"])
def test_aggregated_discovery_matches_legacy_discovery(version: str) -> None:
    discovery = DISCOVERY
    seen = {}
    for core in (True, False):
        document = discovery.aggregated_discovery(version, core=core)
        assert document.content_type == (
            f"application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList"
        )
        content = read(document)
        assert content["apiVersion"] == f"apidiscovery.k8s.io/{version}"
        for item in content["items"]:
            for served in item["versions"]:
                for row in served["resources"]:
                    key = (item["metadata"]["name"], served["version"], row["resource"])
                    seen[key] = {"": row["verbs"]} | {
                        sub["subresource"]: sub["verbs"] for sub in row.get("subresources", ())
                    }
    expected: dict[tuple[str, str, str], dict[str, list[str]]] = {}
    for group, served in {(r.kind.group, r.kind.version) for r in CATALOGUE.served_resources}:
        for name, entry in entries(group, served).items():
            plural, _, sub = name.partition("/")
            expected.setdefault((group, served, plural), {})[sub] = entry["verbs"]
    assert seen == expected


@pytest.mark.parametrize(
    ("accept", "version"),
    [
        (
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json",
            "v2",
        ),
        (
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,"
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            "v2beta1",
        ),
        ("application/json; v=v2; g=apidiscovery.k8s.io; as=APIGroupDiscoveryList", "v2"),
        ("application/json;g=apidiscovery.k8s.io;v=v3;as=APIGroupDiscoveryList", None),
        (
            (
                "application/json, application/json;g=apidiscovery.k8s.io;v=v2;"
                "as=APIGroupDiscoveryList"
            ),
            None,
        ),
        ("*/*", None),
        ("", None),
    ],
)
def test_accept_header_selects_the_aggregated_discovery_version(
    accept: str, version: str | None
) -> None:
    assert preferred_discovery_version(accept) == version


def test_discovery_documents_are_cached_and_reflect_the_catalogue() -> None:
    discovery = Discovery(Catalogue([BUILT_IN[kinds.POD]]))
    assert discovery.api_versions("a:1") is discovery.api_versions("a:1")
    assert read(discovery.api_group_list())["groups"] == []
    assert discovery.api_versions("a:1").etag.strip('"') == discovery.api_versions("a:1").hash


@pytest.mark.parametrize(
    ("builder", "get"),
    [
        ("_group_entry", lambda discovery: discovery.api_group_list()),
        ("_resource_entry", lambda discovery: discovery.api_resource_list("apps", "v1")),
        ("_aggregated_group", lambda discovery: discovery.aggregated_discovery("v2", core=False)),
    ],
)
def test_cached_discovery_document_is_not_built_again(monkeypatch, builder, get):
    discovery = Discovery(CATALOGUE)
    first = get(discovery)
    monkeypatch.delattr(f"{Discovery.__module__}.{builder}")
    assert get(discovery) is first


def test_discovery_resources_are_sorted_by_name() -> None:
    """Deployments before their ReplicaSets, pods before services."""
    assert [name for name in entries("apps") if "/" not in name] == [
        "controllerrevisions",
        "daemonsets",
        "deployments",
        "replicasets",
        "statefulsets",
    ]
    for group in read(DISCOVERY.aggregated_discovery("v2", core=True))["items"]:
        names = [row["resource"] for row in group["versions"][0]["resources"]]
        assert names == sorted(names)
