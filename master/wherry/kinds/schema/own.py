"""Writes the schema of a kind that Kubernetes does not have, for `Resource.schema`.

    own_schema(WIDGET, "A widget.", {"size": integer("In centimetres.")})

The result has the form of the generated definitions; `kubectl explain` shows the descriptions.
"""

from typing import Any

from wherry.api.kinds import Kind
from wherry.kinds.schema.definitions import GVK_KEY, LIST_META, OBJECT_META

Definition = dict[str, Any]


def string(description: str) -> Definition:
    """Return the OpenAPI schema of a string field."""
    return {"type": "string", "description": description}


def integer(description: str) -> Definition:
    """Return the OpenAPI schema of an int32 field."""
    return {"type": "integer", "format": "int32", "description": description}


def boolean(description: str) -> Definition:
    """Return the OpenAPI schema of a boolean field."""
    return {"type": "boolean", "description": description}


def reference(name: str, description: str) -> Definition:
    """Return the OpenAPI schema of a field that is a `$ref` to the definition `name`."""
    return {"$ref": name, "description": description}


def record(description: str, fields: dict[str, Definition]) -> Definition:
    """Return the OpenAPI schema of an object whose properties are `fields`."""
    return {"type": "object", "description": description, "properties": fields}


def own_schema(
    kind: Kind, description: str, fields: dict[str, Definition]
) -> dict[str, Definition]:
    """Return the OpenAPI definitions of one of Wherry's own kinds and of its list kind.

    The keys are definition names such as `io.wherry.v1.SubnetLease`.
    """
    name = ".".join([*reversed(kind.group.split(".")), kind.version, kind.kind])

    def top_level(title: str, about: str, own: dict[str, Definition], **more: Any) -> Definition:
        head = {"apiVersion": string(kind.api_version), "kind": string(title)}
        address = {"group": kind.group, "version": kind.version, "kind": title}
        return record(about, head | own) | more | {GVK_KEY: [address]}

    of_one = {"metadata": reference(OBJECT_META, "Standard metadata."), **fields}
    of_list = {
        "metadata": reference(LIST_META, "Standard list metadata."),
        "items": {"type": "array", "items": {"$ref": name}, "description": "The objects."},
    }
    about = f"A list of {kind.kind} objects."
    return {
        name: top_level(kind.kind, description, of_one),
        f"{name}List": top_level(f"{kind.kind}List", about, of_list, required=["items"]),
    }
