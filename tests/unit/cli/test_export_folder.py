"""An exported volume is private, and its import has the volume's mode again."""

from contextlib import closing

import pytest

from wherry.cli.volume import export_folder
from wherry.system.file_tree import TreeReader, TreeWriter


def copy(reader, writer):
    with closing(writer):
        for batch in reader.batches():
            writer.write(batch)
    return writer


def test_export_is_private_and_import_restores_the_volumes_mode(tmp_path):
    volume, folder, imported = folders = [tmp_path / name for name in "abc"]
    for each in folders:
        each.mkdir()
    volume.chmod(0o777)
    export_folder.make_private(folder)
    writer = copy(TreeReader(volume), TreeWriter(folder, keep_top=True))
    assert folder.stat().st_mode & 0o777 == 0o700
    assert "opens only for uid" in export_folder.describe_lost_volume_root(folder)
    if not export_folder.save_volume_root(folder, writer.top_metadata):
        pytest.skip("this file system has no extended attributes")
    copy(TreeReader(folder, export_folder.read_volume_root(folder)), TreeWriter(imported))
    assert imported.stat().st_mode & 0o777 == 0o777
    assert not export_folder.describe_lost_volume_root(folder)
    folder.chmod(0o777)
    assert not export_folder.describe_lost_volume_root(folder)
    assert export_folder.read_volume_root(folder) is None
