"""Whose a volume is, which decides whether a recovery spares it with a node that still answers."""

import msgspec
import pytest

from support.objects.claims import Manifest, volume
from wherry.addons.backup.views import BackupClusterView
from wherry.api.objects import Node, ObjectMeta
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.backup import USED_ON

USED = {"annotations": {USED_ON: "n2"}}
HOSTNAME = "kubernetes.io/hostname"
RULE = {"key": HOSTNAME, "operator": "NotIn", "values": ["n1"]}
NOT_N1 = {"required": {"nodeSelectorTerms": [{"matchExpressions": [RULE]}]}}


@pytest.mark.parametrize(
    ("manifest", "node"),
    [
        (volume("v", node="n1", meta=USED), "n1"),
        (volume("v", meta=USED), "n2"),
        (volume("v"), ""),
        (volume("v", nodeAffinity=NOT_N1), "n2"),
    ],
)
def test_owning_node_is_derived_from_the_pv(manifest: Manifest, node: str) -> None:
    nodes = {n: Node(metadata=ObjectMeta(name=n, labels={HOSTNAME: n})) for n in ("n1", "n2")}
    assert (
        BackupClusterView({}, {}, nodes, {}, {}).node_with_files(
            msgspec.convert(manifest[1], PersistentVolume)
        )
        == node
    )
