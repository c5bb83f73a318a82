"""How an imported tree meets the files that a volume has."""

from pathlib import Path

import pytest

from wherry.agent.storage.volume_import import INCOMING, IncomingTree
from wherry.system.file_tree import TreeReader


def tree(top: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    return top


def texts(top: Path) -> dict[str, str]:
    return {str(p.relative_to(top)): p.read_text() for p in top.rglob("*") if p.is_file()}


@pytest.fixture
def volume(tmp_path):
    return tree(tmp_path / "storage/pvc-1", {"d/old": "old", "d/both": "old"})


def merge(volume: Path, files: dict[str, str], meanwhile=lambda: None, **flags: bool) -> None:
    incoming = IncomingTree(volume, merge=True, **flags)
    try:
        for batch in TreeReader(tree(volume.parents[1] / "folder", files)).batches():
            incoming.write(batch)
        meanwhile()
        incoming.merge()
    finally:
        incoming.discard()
        assert not any((volume.parent / INCOMING).iterdir())


def test_import_merges_new_files_with_existing_ones(volume):
    merge(volume, {"d/new": "new", "e/new": "new"})
    assert texts(volume) == {"d/old": "old", "d/both": "old", "d/new": "new", "e/new": "new"}


@pytest.mark.parametrize(
    ("files", "overwrite", "told"),
    [
        ({"a": "new", "d/both": "new", "z": "new"}, False, "'d/both' is in the volume already"),
        ({"d": "new"}, True, "'d' is a directory on one side only"),
        ({"d/both/x": "new"}, True, "'d/both' is a directory on one side only"),
    ],
)
def test_import_with_a_file_conflict_changes_nothing(volume, files, overwrite, told):
    with pytest.raises(FileExistsError, match=told):
        merge(volume, files, overwrite=overwrite)
    assert texts(volume) == {"d/old": "old", "d/both": "old"}


def test_overwrite_keeps_the_other_files(volume):
    merge(volume, {"d/both": "new"}, overwrite=True)
    assert texts(volume) == {"d/old": "old", "d/both": "new"}


def test_a_file_that_a_pod_writes_during_the_import_is_not_overwritten(volume):
    with pytest.raises(FileExistsError):
        merge(volume, {"d/new": "new"}, lambda: (volume / "d/new").write_text("pod's"))
    assert texts(volume)["d/new"] == "pod's"


def test_a_link_that_a_pod_makes_during_the_import_is_not_followed(volume, tmp_path):
    outside = tree(tmp_path / "outside", {"own": "own"})
    with pytest.raises(NotADirectoryError):
        merge(volume, {"e/own": "new"}, lambda: (volume / "e").symlink_to(outside), overwrite=True)
    assert texts(outside) == {"own": "own"}


def test_truncated_import_is_rejected(volume):
    incoming = IncomingTree(volume)
    with pytest.raises(OSError, match="ended early"):
        incoming.sync()
    incoming.discard()
