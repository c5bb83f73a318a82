"""URLs, rows and trees of the dashboard."""

import orjson
import pytest

from wherry.api.discovery import parse_served
from wherry.api.kinds import CLUSTER_ROLE, DEPLOYMENT, NETWORK_POLICY, POD, Kind
from wherry.dashboard.rows import health_tone, parse_columns, parse_rows, summarize_row
from wherry.dashboard.urls import object_path, parse_location
from wherry.dashboard.views.kind_list_page import plural_title
from wherry.dashboard.views.manifest import hide_values, to_yaml
from wherry.dashboard.views.overview import LAST_APPLIED
from wherry.dashboard.views.ownership_tree import MAX_CHILDREN, TreeNode, build_tree


@pytest.mark.parametrize("name", ["web", "system:node", "a b?c#d&e", "<b>", "ü", "a\\b"])
def test_object_url_round_trips(name):
    assert parse_location(object_path(CLUSTER_ROLE, name) + "?tab=yaml").path_segments[1:] == [name]


@pytest.mark.parametrize("url", ["//other.example/x", "/\\other.example", "https://other.example"])
def test_no_url_names_another_host(url):
    path = parse_location(url).url
    assert path[0] == "/"
    assert path[1] not in "/\\"


def test_links_keep_only_the_namespace_and_time_parameters():
    place = parse_location("/pods?ns=shop&at=2026-03-01T03:00:00Z&q=web")
    assert place.with_path("/nodes").url == "/nodes?ns=shop&at=2026-03-01T03:00:00Z"
    assert place.with_query(at="").url == "/pods?ns=shop&q=web"


@pytest.mark.parametrize(
    ("cells", "tone"),
    [
        ({"Ready": "1/1", "Status": "Running"}, "fine"),
        ({"Ready": "1/2", "Status": "Running"}, "waiting"),
        ({"Ready": "0/1", "Status": "Completed"}, "plain"),
        ({"Ready": "0/1", "Status": "Init:0/1"}, "waiting"),
        ({"Ready": "0/1", "Status": "Init:CrashLoopBackOff"}, "broken"),
        ({"Status": "NotReady,SchedulingDisabled"}, "broken"),
        ({"Status": "Ready,SchedulingDisabled"}, "waiting"),
        ({"Ready": "0/0"}, "plain"),
        ({"Desired": "3", "Ready": "2"}, "waiting"),
        ({"Ready": "True"}, "fine"),
        ({"Type": "Warning"}, "waiting"),
        ({"Type": "ClusterIP"}, "plain"),
    ],
)
def test_row_severity_is_derived_from_its_cells(cells, tone):
    assert health_tone(cells) == tone


def test_age_cells_are_converted_to_timestamps():
    names = ("Name", "Ready", "Status", "Restarts", "Last Seen", "Age", "Paused")
    meta = {"name": "5m", "creationTimestamp": "1970-01-01T00:00:07Z"}
    cells = ["5m", "0/1", "Error", "3 (2m5s ago)", "1h", "9h", False]
    table = {
        "kind": "Table",
        "columnDefinitions": [{"name": name} for name in names],
        "rows": [{"cells": cells, "object": {"metadata": meta}}],
    }
    (row,) = parse_rows(table, parse_columns(table), now=10_000)
    assert row.cells[3:] == [("3 (", 9875, " ago)"), ("", 6400, ""), ("", 7, ""), "false"]
    assert row.cells[0] == "5m"
    assert summarize_row(row, parse_columns(table)) == "Error, 0/1 ready"


def test_a_server_without_tables_gives_names_and_ages():
    listed = {"kind": "WidgetList", "items": [{"metadata": {"name": "a"}}]}
    assert [row.cells for row in parse_rows(listed, parse_columns(listed), 0)] == [["a", ""]]


def test_resource_with_only_subresources_is_not_listed_as_a_kind():
    entries = [{"resource": "consoles", "scope": "Namespaced", "subresources": [{}]}]
    group = {
        "metadata": {"name": "a.example"},
        "versions": [{"version": "v1", "resources": entries}],
    }
    assert list(parse_served(orjson.dumps({"items": [group]}))) == []


def test_page_titles_are_pluralized_kind_names():
    metrics = Kind("metrics.k8s.io", "v1beta1", "PodMetrics", "pods")
    titles = [plural_title(kind) for kind in (POD, NETWORK_POLICY, metrics)]
    assert titles == ["Pods", "NetworkPolicies", "PodMetrics"]


def test_secret_values_are_hidden_in_data_and_last_applied_annotation():
    meta = {"name": "db", "annotations": {LAST_APPLIED: '{"data":{"password":"c2VjcmV0"}}'}}
    shown = to_yaml(hide_values({"metadata": meta, "data": {"password": "c2VjcmV0"}}))
    assert "password: (hidden)" in shown
    assert "c2VjcmV0" not in shown


def found(name, owner, tone="fine", kind=POD):
    meta = {"uid": name, "ownerReferences": [{"uid": owner}]}
    return TreeNode(kind, kind.kind, name, "default", tone), meta


def test_owner_tree_lists_broken_dependents_first_and_stops_at_cycles():
    root = found("web", "web-z", kind=DEPLOYMENT)
    pods = [found(f"web-{n:02}", "web") for n in range(20)]
    tree = build_tree(root, [root, *pods, found("web-z", "web", "broken"), found("other", "else")])
    assert [child.name for child in tree.children[:2]] == ["web-z", "web-00"]
    assert tree.more == 21 - MAX_CHILDREN
    (again,) = tree.children[0].children
    assert (again.name, again.children) == ("web", ())
