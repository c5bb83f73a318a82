"""The local copy of a backup leaves a disk above the level at which kept volumes are erased."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from wherry.agent.node.eviction.kept_volume_room import KeptVolumeRoom
from wherry.agent.node.eviction.thresholds import DEFAULTS, Threshold
from wherry.agent.resources.machine_info import Filesystem, ResourceSupply

GIB = 1 << 30
DISK = Filesystem(ResourceSupply(50 * GIB, 10 * GIB), ResourceSupply(1_000_000, 200_000))
"""Eviction begins at 1 GiB and 50,000 inodes, and the margin above it is 5 GiB and 100,000."""


@pytest.mark.parametrize(
    ("size_bytes", "inodes", "fits"),
    [(4 * GIB, 50_000, True), (4 * GIB + 1, 0, False), (0, 50_001, False)],
)
def test_copy_fits_only_above_the_margin(size_bytes: int, inodes: int, fits: bool) -> None:
    thresholds = [Threshold(signal, least) for signal, least in DEFAULTS.items()]
    kept = SimpleNamespace(root=Path("/not/there/yet"))
    room = KeptVolumeRoom(kept, thresholds, None, None, lambda _: DISK)
    assert room.has_room(size_bytes, inodes) == fits
