"""The allowed values of built-in fields, which OpenAPI lists. Each kind validates its own."""

from importlib.resources import files
from typing import Any

import orjson


def with_enums(types: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return a copy of the OpenAPI definitions in which such fields have `enum`."""
    enums = orjson.loads(files("wherry.kinds.schema").joinpath("data/enums.json").read_bytes())
    result = dict(types)
    for path, values in enums.items():
        name, _, field = path.rpartition(".")
        properties = result[name]["properties"]
        properties = properties | {field: _with_enum(properties[field], values)}
        result[name] = result[name] | {"properties": properties}
    return result


def _with_enum(schema: dict[str, Any], values: list[str]) -> dict[str, Any]:
    for key in ("items", "additionalProperties"):
        if key in schema:
            return schema | {key: _with_enum(schema[key], values)}
    return schema | {"enum": values}
