"""Describes every verb of a kind as an operation on a path, for both versions of OpenAPI."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from wherry.kinds.resource import Resource, Subresource
from wherry.kinds.schema import GVK, Definitions
from wherry.kinds.schema.definitions import DELETE_OPTIONS

STATUS = "io.k8s.apimachinery.pkg.apis.meta.v1.Status"
JSON_TYPES = ("application/json", "application/yaml")
BODY_TYPES = (*JSON_TYPES, "application/vnd.kubernetes.protobuf")
PATCH_TYPES = (
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
)
TEXT = {"type": "string"}
"""The schema of a response that is no object: logs, streams and proxied content."""
PATCH_BODY = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch"
"""Any object: named in the documents, without structure."""

_WRITE = (("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string"))
_SELECT = (
    ("labelSelector", "string"),
    ("fieldSelector", "string"),
    ("limit", "integer"),
    ("continue", "string"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("timeoutSeconds", "integer"),
)
_LIST = (
    *_SELECT,
    ("watch", "boolean"),
    ("allowWatchBookmarks", "boolean"),
    ("sendInitialEvents", "boolean"),
)
_DELETE = (
    ("dryRun", "string"),
    ("gracePeriodSeconds", "integer"),
    ("propagationPolicy", "string"),
)
_PARAMETERS: dict[str, tuple[tuple[str, str], ...]] = {
    "get": (),
    "list": _LIST,
    "post": _WRITE,
    "put": _WRITE,
    "patch": (*_WRITE, ("force", "boolean")),
    "delete": _DELETE,
    "deletecollection": (*_SELECT, *_DELETE),
    "connect": (),
}
_STREAMS = (
    ("stdin", "boolean"),
    ("stdout", "boolean"),
    ("stderr", "boolean"),
    ("tty", "boolean"),
)
_OPTIONS: dict[str, tuple[tuple[str, str], ...]] = {
    "log": (
        ("container", "string"),
        ("follow", "boolean"),
        ("insecureSkipTLSVerifyBackend", "boolean"),
        ("limitBytes", "integer"),
        ("previous", "boolean"),
        ("sinceSeconds", "integer"),
        ("stream", "string"),
        ("tailLines", "integer"),
        ("timestamps", "boolean"),
    ),
    "exec": (("command", "string"), ("container", "string"), *_STREAMS),
    "attach": (("container", "string"), *_STREAMS),
    "portforward": (("ports", "integer"),),
}
"""What a subresource is asked for in the query (`PodLogOptions` and the like)."""
OK = ("200", "OK")
CREATED = ("201", "Created")
ACCEPTED = ("202", "Accepted")
UNAUTHORIZED = ("401", "Unauthorized")
_CODES: dict[str, tuple[tuple[str, str], ...]] = {
    "post": (OK, CREATED, ACCEPTED),
    "put": (OK, CREATED),
    "patch": (OK, CREATED),
    "delete": (OK, ACCEPTED),
}
"""The success codes and their names for each action; any other action has only 200."""
_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
_ITEM = (("get", "get", "get"), ("update", "put", "put"), ("patch", "patch", "patch"))
"""(verb, HTTP method, x-kubernetes-action) of one object; its DELETE is described apart."""


@dataclass(frozen=True, slots=True)
class OpenApiOperation:
    """An OpenAPI operation: one HTTP method on one path.

    `body` and `response` are the names of OpenAPI definitions.
    """

    path: str
    method: str
    action: str
    id: str
    gvk: GVK
    body: str | None
    response: str | None
    options: tuple[tuple[str, str], ...] = ()
    custom: bool = False

    @property
    def query_parameters(self) -> tuple[tuple[str, str], ...]:
        """Return the operation's query parameters as (name, OpenAPI type)."""
        return (*_PARAMETERS[self.action], *self.options)

    @property
    def path_parameters(self) -> list[str]:
        """Return the names of the path parameters, such as `namespace` for `{namespace}`."""
        return [part[1:-1] for part in self.path.split("/") if part.startswith("{")]

    @property
    def success_responses(self) -> tuple[tuple[str, str], ...]:
        """Return the operation's success responses as (HTTP status code, reason phrase)."""
        return _CODES.get(self.action, (OK,))

    @property
    def needs_body(self) -> bool:
        """Tell whether the operation requires a request body; DeleteOptions are optional."""
        return self.body is not None and self.body != DELETE_OPTIONS

    @property
    def consumes(self) -> tuple[str, ...]:
        """Return the accepted media types of the body; kubectl picks its patch type by them."""
        if self.action == "patch":
            return tuple(each for each in PATCH_TYPES if not (self.custom and "strategic" in each))
        return JSON_TYPES if self.custom else BODY_TYPES

    @property
    def gvk_extension(self) -> dict[str, str]:
        """Return group, version and kind as the value of `x-kubernetes-group-version-kind`."""
        group, version, kind = self.gvk
        return {"group": group, "version": version, "kind": kind}


def list_operations(row: Resource, definitions: Definitions) -> Iterator[OpenApiOperation]:
    """Yield the OpenAPI operations of the resource `row` and of its subresources."""
    found = _resource_operations(row, definitions)
    return (replace(each, custom=True) for each in found) if row.custom else found


def _resource_operations(row: Resource, definitions: Definitions) -> Iterator[OpenApiOperation]:
    kind = row.kind
    gvk = (kind.group, kind.version, kind.kind)
    name = definitions.definition_name(gvk)
    listed = definitions.definition_name((*gvk[:2], row.list_kind))
    collection = kind.path("{namespace}" if kind.namespaced else "")
    item = f"{collection}/{{name}}"
    words = kind.group.replace("-", ".").split(".")[: None if row.custom else 1]
    label = f"{''.join(map(str.capitalize, words)) or 'Core'}{kind.version.capitalize()}"
    scope = f"{label}Namespaced{kind.kind}" if kind.namespaced else f"{label}{kind.kind}"

    def build_operation(
        path: str, method: str, action: str, body: str | None = None, response: str | None = name
    ) -> OpenApiOperation:
        return OpenApiOperation(path, method, action, f"{action}{scope}", gvk, body, response)

    if "list" in row.verbs:
        yield build_operation(collection, "get", "list", response=listed)
        if kind.namespaced:
            everywhere = f"list{label}{kind.kind}ForAllNamespaces"
            yield OpenApiOperation(kind.path(), "get", "list", everywhere, gvk, None, listed)
    if "create" in row.verbs:
        yield build_operation(collection, "post", "post", body=name)
    if "deletecollection" in row.verbs:
        yield build_operation(collection, "delete", "deletecollection", DELETE_OPTIONS, STATUS)
    for verb, method, action in _ITEM:
        if verb in row.verbs:
            body = PATCH_BODY if verb == "patch" else name if verb == "update" else None
            yield build_operation(item, method, action, body)
    if "delete" in row.verbs:
        told = name if row.returns_deleted else STATUS
        yield build_operation(item, "delete", "delete", DELETE_OPTIONS, told)
    for sub in row.subresources:
        yield from _subresource_operations(row, sub, f"{item}/{sub.name}", scope, definitions)


def _subresource_operations(
    row: Resource, sub: Subresource, path: str, scope: str, definitions: Definitions
) -> Iterator[OpenApiOperation]:
    gvk = sub.body or (row.kind.group, row.kind.version, row.kind.kind)
    name = definitions.definition_name(gvk)
    label = f"{scope}{sub.name.capitalize()}"
    options = _OPTIONS.get(sub.name, ())
    if sub.name == "proxy":
        yield from _proxy_operations(row, path, gvk)
        return
    if name is None:  # exec, attach, portforward: a stream, not an object
        for method in ("get", "post"):
            id_ = f"connect{method}{label}"
            yield OpenApiOperation(path, method, "connect", id_, gvk, None, None, options)
        return
    if "create" in sub.verbs:
        yield OpenApiOperation(path, "post", "post", f"post{label}", gvk, name, name)
    for verb, method, action in _ITEM:
        if verb in sub.verbs:
            body = PATCH_BODY if verb == "patch" else name if verb == "update" else None
            response = None if sub.name == "log" else name  # a log is text
            yield OpenApiOperation(
                path, method, action, f"{action}{label}", gvk, body, response, options
            )


def _proxy_operations(row: Resource, path: str, gvk: GVK) -> Iterator[OpenApiOperation]:
    """Yield the OpenAPI operations of a `proxy` subresource, with and without a further path."""
    scope = f"{'Namespaced' if row.kind.namespaced else ''}{row.kind.kind}Proxy"
    for where, tail in ((path, ""), (f"{path}/{{path}}", "WithPath")):
        for method in _METHODS:
            name = f"connectCoreV1{method.capitalize()}{scope}{tail}"
            yield OpenApiOperation(where, method, "connect", name, gvk, None, None)
