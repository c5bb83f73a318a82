"""A fenced pod's sidecar gets no route of another namespace, with the headers that it sets."""

import json

from support.objects.mesh import Translated, obj, pod, service
from wherry.wire.xds.discovery_pb2 import DeltaDiscoveryRequest, Packed, Resource
from wherry.xds.resource import ROUTES
from wherry.xds.session import DeltaSession

NAMESPACES = ("shop", "blog")


def with_header(namespace: str) -> list[dict]:
    headers = {"request": {"set": {"x-key": f"key-of-{namespace}"}}}
    rule = {"headers": headers, "route": [{"destination": {"host": "web"}}]}
    return [
        service(f"{namespace}/web", f"10.96.0.{NAMESPACES.index(namespace) + 1}"),
        obj("VirtualService", f"{namespace}/web", {"hosts": ["web"], "http": [rule]}),
    ]


def test_a_fenced_sidecar_gets_plain_routes_for_other_namespaces():
    found = Translated(pod("blog/a", "10.244.1.2"), *with_header("shop"), *with_header("blog"))
    session = DeltaSession("blog.a")
    names = [f"outbound|80||{namespace}/web" for namespace in NAMESPACES]
    session.receive(DeltaDiscoveryRequest(type_url=ROUTES, resource_names_subscribe=names), {})
    store = {}
    held = {}

    def keys_held(fenced: str) -> list[str]:
        meta = {"namespace": "", "labels": {"wherry.io/fenced": fenced}}
        found.put(obj("Namespace", "blog", metadata=meta))
        before = dict(store)
        store.clear()
        for key, content in found.resources.items():
            text = json.dumps(content)
            store[key] = Resource(name=key.name, version=text, resource=Packed())
        session.mark_changed(k for k in {*before, *store} if before.get(k) != store.get(k))
        held.update(
            (e.name, e.version) for sent in session.responses(store) for e in sent.resources
        )
        assert all(f'"{name}"' in held[name].partition("routes")[2] for name in names)
        return [each for each in NAMESPACES if f"key-of-{each}" in str(held)]

    assert keys_held("true") == ["blog"]
    assert keys_held("false") == ["shop", "blog"]
    assert keys_held("true") == ["blog"]
