"""Writes the schema of a kind that Kubernetes does not have, for `Resource.schema`.

    own_schema(WIDGET, "A widget.", {"size": integer("In centimetres.")})

The result has the form of the generated definitions; `kubectl explain` shows the descriptions.
"""

from typing import Any

from wherry.api.kinds import Kind
from wherry.kinds.schema.definitions import GVK_KEY, LIST_META, OBJECT_META

Definition = dict[str, Any]


def string_schema(description: str) -> Definition:
    """Return the OpenAPI schema of a string field."""
    return {"type": "string", "description": description}


def integer_schema(description: str) -> Definition:
    """Return the OpenAPI schema of an int32 field."""
    return {"type": "integer", "format": "int32", "description": description}


def boolean_schema(description: str) -> Definition:
    """Return the OpenAPI schema of a boolean field."""
    return {"type": "boolean", "description": description}


def ref_schema(name: str, description: str) -> Definition:
    """Return the OpenAPI schema of a field that is a `$ref` to the definition `name`."""
    return {"$ref": name, "description": description}


def object_schema(description: str, fields: dict[str, Definition]) -> Definition:
    """Return the OpenAPI schema of an object whose properties are `fields`."""
    return {"type": "object", "description": description, "properties": fields}


def kind_definitions(
    kind: Kind, description: str, fields: dict[str, Definition]
) -> dict[str, Definition]:
    """Return the OpenAPI definitions of one of Wherry's own kinds and of its list kind.

    The keys are definition names such as `io.wherry.v1.SubnetLease`.
    """
    name = ".".join([*reversed(kind.group.split(".")), kind.version, kind.kind])

    def top_level_definition(
        title: str, about: str, own: dict[str, Definition], **more: Any
    ) -> Definition:
        head = {"apiVersion": string_schema(kind.api_version), "kind": string_schema(title)}
        address = {"group": kind.group, "version": kind.version, "kind": title}
        return object_schema(about, head | own) | more | {GVK_KEY: [address]}

    of_one = {"metadata": ref_schema(OBJECT_META, "Standard metadata."), **fields}
    of_list = {
        "metadata": ref_schema(LIST_META, "Standard list metadata."),
        "items": {"type": "array", "items": {"$ref": name}, "description": "The objects."},
    }
    about = f"A list of {kind.kind} objects."
    return {
        name: top_level_definition(kind.kind, description, of_one),
        f"{name}List": top_level_definition(f"{kind.kind}List", about, of_list, required=["items"]),
    }
