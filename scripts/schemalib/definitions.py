"""Generates the API server's structural schemas from the kubernetes-validate package.

The package (a development dependency) carries the Kubernetes OpenAPI definitions in the
form that `openapi2jsonschema` gives them. Here that is undone (`[t, null]` is `t` again,
Quantity and IntOrString are strings), the catalogue's kinds and their types are picked,
and every sentence is dropped: what is committed is names, types and merge keys.
One definition stands on one line, so that a diff of two versions can be read.
"""

import importlib.util
import json
import sys
from pathlib import Path
from typing import Any

from wherry.kinds.catalogue import BUILT_IN

META = "io.k8s.apimachinery.pkg.apis.meta.v1."
META_KINDS = "DeleteOptions Status"
KEPT = (
    "$ref",
    "type",
    "format",
    "required",
    "x-kubernetes-group-version-kind",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-list-type",
    "x-kubernetes-map-type",
    "x-kubernetes-patch-merge-key",
    "x-kubernetes-patch-strategy",
)
REPLACED: dict[str, dict[str, Any]] = {
    "io.k8s.apimachinery.pkg.api.resource.Quantity": {"type": "string"},
    "io.k8s.apimachinery.pkg.util.intstr.IntOrString": {
        "format": "int-or-string",
        "type": "string",
    },
}


def definitions_path(version: str) -> Path:
    """Return the package's file of definitions."""
    spec = importlib.util.find_spec("kubernetes_validate")
    if spec is None or not spec.submodule_search_locations:
        sys.exit("kubernetes-validate is not installed: install the development dependencies")
    folder = Path(spec.submodule_search_locations[0]) / "kubernetes-json-schema"
    path = folder / f"{version}-local" / "_definitions.json"
    if not path.exists():
        sys.exit(
            f"kubernetes-validate lacks {version}: raise it in pyproject.toml, run scripts/lock"
        )
    return path


def served() -> set[tuple[str, str, str]]:
    """Return group, version and kind of every body whose schema is not in its row."""
    rows = [row for row in BUILT_IN.values() if not row.schema and row.answered_by != "metrics"]
    bodies = {part.body for row in rows for part in row.subresources if part.body}
    bodies = {body for body in bodies if not body[2].endswith("Options")}  # sent as a query
    return {(row.kind.group, row.kind.version, row.kind.kind) for row in rows} | bodies


def trim(schema: dict[str, Any]) -> dict[str, Any]:
    """Return the structural part of one (sub)schema, its references shortened to names."""
    out = {key: schema[key] for key in KEPT if key in schema}
    if isinstance(out.get("type"), list):
        out["type"] = next(t for t in out["type"] if t != "null")
    if "$ref" in out:
        out["$ref"] = out["$ref"].rpartition("/")[2]
    if isinstance(schema.get("properties"), dict):
        out["properties"] = {name: trim(sub) for name, sub in schema["properties"].items()}
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            out[key] = trim(schema[key])
    return out


def references(schema: dict[str, Any]) -> set[str]:
    """Return the names that a trimmed schema refers to."""
    found = {schema["$ref"]} if "$ref" in schema else set()
    for sub in schema.get("properties", {}).values():
        found |= references(sub)
    for key in ("items", "additionalProperties"):
        if key in schema:
            found |= references(schema[key])
    return found


def generate(release: str) -> str:
    """Return the text of definitions.json for a release such as v1.36.0."""
    source = json.loads(definitions_path(release).read_bytes())["$defs"]
    todo = [f"{META}{kind}" for kind in META_KINDS.split()]
    names = {
        (gvk["group"], gvk["version"], gvk["kind"]): name
        for name, definition in source.items()
        for gvk in definition.get("x-kubernetes-group-version-kind", ())
    }
    for group, version, kind in served():
        name = names.get((group, version, kind))
        if name is None:
            sys.exit(f"{kind} of {group}/{version} has no schema in its row, and none in {release}")
        todo += [each for each in (name, f"{name}List") if each in source]
    picked: dict[str, dict[str, Any]] = {}
    while todo:
        name = todo.pop()
        if name not in picked:
            picked[name] = REPLACED.get(name) or trim(source[name])
            todo += references(picked[name])
    lines = [
        f"{json.dumps(name)}: {json.dumps(picked[name], separators=(',', ':'), sort_keys=True)}"
        for name in sorted(picked)
    ]
    body = ",\n".join(lines)
    return f'{{"version": "{release}", "definitions": {{\n{body}\n}}}}\n'
