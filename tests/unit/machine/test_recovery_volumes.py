"""Whose a volume is, which decides whether a recovery spares it with a node that still answers."""

import msgspec
import pytest
from msgspec.structs import replace

from support.objects.claims import Manifest, volume
from wherry.addons.backup.views import BackupClusterView
from wherry.api.errors import ConfigError
from wherry.api.objects import Node, ObjectMeta
from wherry.api.objects.storage import BIND_COMPLETED, PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes.backup import USED_ON
from wherry.machine.recovery import volume_restore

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


def three_nodes() -> BackupClusterView:
    """This machine, n1 with a PVC, and n2 without one."""
    meta = ObjectMeta(name="db", namespace="default", uid="u", annotations={BIND_COMPLETED: "yes"})
    body = {"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}
    claim = replace(msgspec.convert(body, PersistentVolumeClaim), metadata=meta)
    ref = {"name": "db", "namespace": "default", "uid": "u"}
    bound = msgspec.convert(volume("v", node="n1", claimRef=ref)[1], PersistentVolume)
    nodes = {
        n: Node(metadata=ObjectMeta(name=n, labels={HOSTNAME: n})) for n in ("here", "n1", "n2")
    }
    return BackupClusterView({meta.key: claim}, {"v": bound}, nodes, {}, {})


@pytest.mark.parametrize(
    ("silent", "lost", "fates"),
    [
        ([], [], {"n1": "answers", "n2": "answers"}),
        (["n1", "n2"], [], {"n1": "undecided", "n2": "lost"}),
        ([], ["here"], {"n1": "answers", "n2": "answers"}),
        (["n1"], ["n1"], {"n1": "lost", "n2": "answers"}),
    ],
)
def test_silent_node_keeps_its_pvcs_until_the_owner_calls_it_lost(silent, lost, fates) -> None:
    assert volume_restore.decide_fates(three_nodes(), "here", silent, lost) == fates


@pytest.mark.parametrize(("name", "why"), [("n1", "answers"), ("n9", "does not exist")])
def test_only_a_silent_node_can_be_called_lost(name: str, why: str) -> None:
    with pytest.raises(ConfigError, match=f"node {name} {why}; the silent nodes are: n2"):
        volume_restore.decide_fates(three_nodes(), "here", ["n2"], [name])
