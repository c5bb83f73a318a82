"""Namespace deletion, one decision at a time."""

from typing import Any

from support.objects.workloads import NOW, meta, view
from wherry.api.kinds import CONFIG_MAP, EVENT, POD, SECRET, Kind
from wherry.api.objects import Meta
from wherry.api.times import format_time
from wherry.control.framework import Delete, Finalize, Patch, Result
from wherry.controllers.garbage.namespace import reconcile
from wherry.controllers.views import Namespace

DATE = format_time(NOW)


def namespace(*conditions: dict[str, str]) -> Namespace:
    return view(
        Namespace,
        {
            "metadata": {**meta("shop"), "namespace": "", "deletionTimestamp": DATE},
            "spec": {"finalizers": ["kubernetes"]},
            "status": {"phase": "Terminating", "conditions": list(conditions)},
        },
    )


def obj(name: str, **fields: Any) -> Meta:
    return view(Meta, {"metadata": meta(name, **fields)})


def deleted(kind: Kind, name: str) -> Delete:
    return Delete(kind, "shop", name, f"uid-{name}", propagation="Background")


def told(result: Result) -> dict[str, tuple[str, str, str]]:
    """Return the conditions that a pass writes: (status, reason, message) by type."""
    [status] = [a for a in result.actions if isinstance(a, Patch)]
    conditions = status.body["status"]["conditions"]
    return {c["type"]: (c["status"], c["reason"], c["message"]) for c in conditions}


FINE = {
    "NamespaceDeletionDiscoveryFailure": (
        "False",
        "ResourcesDiscovered",
        "All resources successfully discovered",
    ),
    "NamespaceDeletionGroupVersionParsingFailure": (
        "False",
        "ParsedGroupVersions",
        "All legacy kube types successfully parsed",
    ),
    "NamespaceDeletionContentFailure": (
        "False",
        "ContentDeleted",
        "All content successfully deleted, may be waiting on finalization",
    ),
    "NamespaceContentRemaining": (
        "False",
        "ContentRemoved",
        "All content successfully removed",
    ),
    "NamespaceFinalizersRemaining": (
        "False",
        "ContentHasNoFinalizers",
        "All content-preserving finalizers finished",
    ),
}


def test_content_not_yet_terminating_is_deleted_by_uid() -> None:
    going = obj("p", deletionTimestamp=DATE)
    content = {CONFIG_MAP: [obj("a"), obj("b")], SECRET: [going], EVENT: [obj("e"), going]}
    result = reconcile(namespace(), content, now=NOW)
    assert result.actions == [
        deleted(CONFIG_MAP, "a"),
        deleted(CONFIG_MAP, "b"),
        deleted(EVENT, "e"),
    ]
    assert result.again_s == 0.0


def test_remaining_content_is_reported_in_conditions() -> None:
    going = [
        obj(n, deletionTimestamp=DATE, finalizers=f) for n, f in (("p", ["x/held"]), ("q", []))
    ]
    result = reconcile(namespace(), {POD: going}, now=NOW)
    assert told(result) == {
        **FINE,
        "NamespaceContentRemaining": (
            "True",
            "SomeResourcesRemain",
            "Some resources are remaining: pods. has 2 resource instances",
        ),
        "NamespaceFinalizersRemaining": (
            "True",
            "SomeFinalizersRemain",
            "Some content in the namespace has finalizers remaining: "
            "x/held in 1 resource instances",
        ),
    }
    assert not [a for a in result.actions if isinstance(a, Finalize)]
    assert result.again_s
    [patch] = result.actions
    assert isinstance(patch, Patch)
    again = reconcile(namespace(*patch.body["status"]["conditions"]), {POD: going}, now=NOW + 9)
    assert again.actions == []


def test_failed_content_deletion_is_reported_and_retried() -> None:
    result = reconcile(namespace(), {POD: [obj("p")]}, failure="no", now=NOW)
    assert told(result)["NamespaceDeletionContentFailure"] == (
        "True",
        "ContentDeletionFailed",
        "Failed to delete all resource types, 1 remaining: no",
    )
    assert result.actions[1:] == [deleted(POD, "p")]


def test_at_most_64_deletions_are_tried_after_a_failure() -> None:
    content = {POD: [obj(f"p{n}") for n in range(100)]}
    assert len(reconcile(namespace(), content, now=NOW).actions) == 100
    assert len(reconcile(namespace(), content, failure="no", now=NOW).actions[1:]) == 64


def test_an_empty_namespace_is_finalized() -> None:
    result = reconcile(namespace(), {POD: []}, now=NOW)
    assert result.actions == [Finalize("shop", "uid-shop")]
    assert result.again_s is None


def test_conditions_are_cleared_when_no_content_remains() -> None:
    remaining = {
        "type": "NamespaceContentRemaining",
        "status": "True",
        "reason": "SomeResourcesRemain",
    }
    result = reconcile(namespace(remaining), {}, now=NOW)
    assert told(result) == FINE
    assert isinstance(result.actions[1], Finalize)


def test_namespace_is_not_finalized_while_aggregated_discovery_fails() -> None:
    result = reconcile(namespace(), {}, undiscovered=["a.test/v1"], now=NOW)
    assert told(result)["NamespaceDeletionDiscoveryFailure"][:2] == ("True", "DiscoveryFailed")
    assert not [a for a in result.actions if isinstance(a, Finalize)]
