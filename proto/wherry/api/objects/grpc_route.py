"""Reads a GRPCRoute as the HTTPRoute with the same meaning: a call's path is /SERVICE/METHOD.

Pure.
"""

import re
from typing import Final

import msgspec

from wherry.api import Json
from wherry.api.gateway import HttpRoute

ANY_SERVICE: Final = "/[^/]+/"
"""How the regular expression of a match that names only a method begins."""


def decode_grpc_route(raw: bytes) -> HttpRoute:
    """Decode a GRPCRoute, with a `path` in place of each match's `method`."""
    route = msgspec.json.decode(raw)
    for rule in route.get("spec", {}).get("rules", ()):
        for match in rule.get("matches", ()):
            match["path"] = _path_match(match.pop("method", {}))
    return msgspec.convert(route, HttpRoute)


def _path_match(given: Json) -> Json:
    service = given.get("service", "")
    method = given.get("method", "")
    if given.get("type") == "RegularExpression":
        # Each expression matches a whole name, so its anchors mean nothing.
        service, method = (each.removeprefix("^").removesuffix("$") for each in (service, method))
        first = f"/(?:{service})/" if service else ANY_SERVICE
        return {"type": "RegularExpression", "value": f"{first}(?:{method or '[^/]+'})"}
    service = service.removeprefix(".")
    if not method:
        return {"type": "PathPrefix", "value": f"/{service}"}
    if service:
        return {"type": "Exact", "value": f"/{service}/{method}"}
    return {"type": "RegularExpression", "value": ANY_SERVICE + re.escape(method)}
