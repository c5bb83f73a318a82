"""Tables: what `kubectl get` prints, made by the server from the columns of a kind. Pure."""

from collections.abc import Iterable
from typing import Any

from wherry.kinds.resource import Resource

META = "meta.k8s.io/v1"
"""The apiVersion of Table and PartialObjectMetadata; v1beta1 is served too."""


def build_table(
    resource: Resource,
    objects: Iterable[dict[str, Any]],
    *,
    now: float,
    include: str = "Metadata",
    revision: int | str = "",
    continue_token: str = "",
    remaining: int | None = None,
    with_columns: bool = True,
    api_version: str = META,
) -> dict[str, Any]:
    """Return the meta.k8s.io Table of `objects`, which `kubectl get` prints.

    Args:
        resource: The resource of the objects, which defines the columns.
        objects: The decoded objects.
        now: Epoch seconds, for ages.
        include: What each row carries of its object: None, Metadata or Object.
        revision: The resourceVersion of the list, or of a single object.
        continue_token: The continue token of a paginated list.
        remaining: How many objects come after this page, if known.
        with_columns: False omits `columnDefinitions`, for watch events after the first.
        api_version: The apiVersion of the Table and of its rows' PartialObjectMetadata.
    """
    metadata: dict[str, Any] = {"resourceVersion": str(revision)} if revision else {}
    if continue_token:
        metadata["continue"] = continue_token
    if remaining is not None:
        metadata["remainingItemCount"] = remaining
    shown = [column.to_dict() for column in resource.columns.shown] if with_columns else None
    return {
        "kind": "Table",
        "apiVersion": api_version,
        "metadata": metadata,
        "columnDefinitions": shown,
        "rows": [build_table_row(resource, obj, now, include, api_version) for obj in objects],
    }


def build_table_row(
    resource: Resource, obj: dict[str, Any], now: float, include: str, api_version: str
) -> dict[str, Any]:
    """Return one object's Table row; `include` is None, Metadata or Object (`includeObject`)."""
    out: dict[str, Any] = {"cells": resource.columns.cells(obj, now)}
    if include == "Object":
        out["object"] = obj
    elif include != "None":
        out["object"] = partial_object(obj, api_version)
    return out


def partial_object(obj: dict[str, Any], api_version: str = META) -> dict[str, Any]:
    """Return the object's PartialObjectMetadata."""
    return {
        "kind": "PartialObjectMetadata",
        "apiVersion": api_version,
        "metadata": obj.get("metadata", {}),
    }
