"""How fast a custom resource is held to its schema and to 20 CEL rules."""

import statistics
import time
from typing import Any

from wherry.kinds.custom.served_resources import served_resources

RULES = (
    "self.min <= self.replicas + {}",
    "!has(self.mode) || self.mode in ['a', 'b{}']",
    "self.image.startsWith('registry/') || self.min > {}",
    "self.ports.all(p, p.port > {})",
    "self.name.matches('^[a-z{}]+$')",
)
NUMBER = {"type": "integer"}
TEXT = {"type": "string", "maxLength": 99}
ROUNDS = 3
OBJECTS = 100


def _object(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


def rate() -> float:
    """Return objects per second of CPU time, the median of some rounds."""
    ports = {"type": "array", "maxItems": 9, "items": _object(port=NUMBER)}
    spec = _object(min=NUMBER, replicas=NUMBER, mode=TEXT, image=TEXT, name=TEXT, ports=ports)
    spec["x-kubernetes-validations"] = [{"rule": r.format(n)} for n in range(4) for r in RULES]
    version = {"name": "v1", "served": True, "storage": True}
    definition = {
        "group": "example.com",
        "scope": "Cluster",
        "names": {"kind": "Widget", "plural": "widgets"},
        "conversion": {},
        "versions": [version | {"schema": {"openAPIV3Schema": _object(spec=spec)}}],
    }
    [row] = served_resources({"metadata": {"uid": "1"}, "spec": definition, "status": {}})
    values = {"min": 1, "replicas": 2, "mode": "a", "image": "registry/app", "name": "web"}
    obj = {"spec": values | {"ports": [{"port": port} for port in (80, 443, 8080)]}}
    if len(row.strategy.validate_create({"spec": obj["spec"] | {"name": "Web"}})) != 4:
        raise SystemExit("the rules do not refuse an invalid object")
    rates = []
    for _ in range(ROUNDS):
        began = time.process_time()
        if any(row.strategy.validate_create(obj) for _ in range(OBJECTS)):
            raise SystemExit("the rules refuse a valid object")
        rates.append(OBJECTS / (time.process_time() - began))
    return statistics.median(rates)
