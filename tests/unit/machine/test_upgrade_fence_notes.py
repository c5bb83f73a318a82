"""The installer's plan names what an upgrade closes for fenced namespaces."""

import orjson

from wherry.machine.upgrade_notes.catalogue import cluster_notes
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects


def test_the_plan_names_fenced_namespaces_and_their_direct_volumes():
    volumes = [{"name": "tmp", "emptyDir": {}}, {"name": "films", "nfs": {}}]
    objects = {
        ("Namespace", ""): [
            {"metadata": {"name": "blog", "labels": {"wherry.io/fenced": "true"}}},
            {"metadata": {"name": "shop"}},
        ],
        ("Pod", "blog"): [
            {"metadata": {"namespace": "blog", "name": "web"}, "spec": {"volumes": volumes}}
        ],
    }

    def read(kind, namespace):
        return [*map(orjson.dumps, objects.get((kind.kind, namespace), ()))]

    network, volume = cluster_notes(ClusterObjects(read, now=0))
    assert "to the fenced namespace blog," in network
    assert "films (nfs) of pod blog/web" in volume
