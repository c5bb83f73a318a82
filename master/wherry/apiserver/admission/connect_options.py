"""Builds the options object that admission sees for exec, attach, port-forward and proxy."""

from urllib.parse import unquote

from wherry.api import Object
from wherry.apiserver.tunnel.proxy.rewrite import backend_path, split_path
from wherry.apiserver.verbs import ApiRequest
from wherry.http.message import QueryParameters


def connect_options(request: ApiRequest, target: str) -> Object:
    """Return the PodExecOptions, PodProxyOptions or similar for `target`, a URL path with query."""
    path, _, raw = target.partition("?")
    query = QueryParameters(raw)
    kind = request.resource.kind
    options: Object
    match request.subresource:
        case "proxy":
            rest = backend_path(split_path(path, namespaced=kind.namespaced)[1])
            options = {"kind": f"{kind.kind}ProxyOptions", "path": unquote(rest)}
        case "portforward":
            ports = ",".join(query.texts("ports")).split(",")
            numbers = [int(port) for port in ports if port.isdecimal() and len(port) < 10]
            options = {"kind": "PodPortForwardOptions", "ports": numbers}
        case stream:
            options = {
                "kind": f"Pod{stream.title()}Options",
                **{name: query.flag(name) for name in ("stdin", "stdout", "stderr", "tty")},
                "container": query.text("container"),
                "command": list(query.texts("command")) if stream == "exec" else None,
            }
    return {"apiVersion": "v1"} | {name: value for name, value in options.items() if value}
