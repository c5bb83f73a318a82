"""What the installer's plan says about the routes and addresses of a cluster."""

import orjson

from support.objects.ingress import gate, ingress, obj, route, world
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.api import kinds
from wherry.machine.upgrade_notes.catalogue import cluster_notes
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects

LAN = "192.0.2.0/24"
LISTED = {"allowlist-source-range": LAN}


def test_the_installers_plan_names_what_the_upgrade_closes_or_moves():
    def balancer(key, address, **more):
        condition = {"type": "wherry.io/LoadBalancer", "reason": "PoolAddress", "message": address}
        status = {"loadBalancer": {"ingress": [{"ip": address}]}, "conditions": [condition]}
        return obj(kinds.SERVICE, key, status=status, **more)

    at_shared = {"conditions": [{"type": "wherry.io/Address", "reason": "Shared"}]}
    internal = gate("bob/internal") | {"status": at_shared}
    internal["metadata"]["annotations"] = {}
    misspelt = route("ann/misspelt", "r.test")
    misspelt["metadata"]["annotations"] = {f"{PREFIX}whitelist-source-ranges": LAN}
    objects = world(
        balancer("kube-system/wherry-ingress", "192.0.2.1"),
        balancer("ann/db", "192.0.2.2", annotations={"metallb.io/address-pool": "private"}),
        obj(kinds.INGRESS_CLASS, "lan", spec={"controller": "wherry.io/ingress"}),
        ingress("ann/fine", "a.test"),
        ingress("ann/private", "p.test", ingressClassName="lan"),
        ingress("ann/pomerium", "b.test", annotations={"ingress.pomerium.io/policy": "x"}),
        ingress("ann/admin", "a.test", "/admin", annotations=LISTED, ingressClassName="gone"),
        ingress("ann/login", "c.test", annotations={"auth-url": "https://login.test/"}),
        internal,
        gate("bob/g"),
        misspelt,
    )

    def read(kind, _namespace):
        return [orjson.dumps(each) for each in objects if each["kind"] == kind.kind]

    notes = cluster_notes(ClusterObjects(read, now=2e9))
    expected = [
        "moves Gateway bob/internal ",
        "moves IngressClass lan ",
        "closes Ingress ann/pomerium: ingress.pomerium.io/policy",
        f"closes HTTPRoute ann/misspelt: {PREFIX}whitelist-source-ranges",
        "closes a.test/admin of Ingress ann/admin",
        "closes Ingress ann/login unless",
        "takes 192.0.2.2 from Service ann/db",
    ]
    for note, start in zip(notes, expected, strict=True):
        assert note.startswith(f"this upgrade {start}")
