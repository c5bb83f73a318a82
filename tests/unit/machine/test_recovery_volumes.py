"""Whose a volume is, which decides whether a recovery spares it with a node that still answers."""

import pytest

from support.objects.claims import Manifest, volume
from wherry.api.volumes.backup import USED_ON
from wherry.machine.recovery.volumes import _node_of

USED = {"annotations": {USED_ON: "n2"}}


@pytest.mark.parametrize(
    ("manifest", "node"),
    [(volume("v", node="n1", meta=USED), "n1"), (volume("v", meta=USED), "n2"), (volume("v"), "")],
)
def test_the_node_of_a_volume(manifest: Manifest, node: str) -> None:
    assert _node_of(manifest[1]) == node
