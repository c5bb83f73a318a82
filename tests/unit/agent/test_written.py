"""What the agent tells `wherry why` about claims and writable layers."""

from pathlib import Path

from wherry.agent.stats.writable_layer import is_empty, largest_written_dirs, writable_layer
from wherry.api.objects.pod_network import Written


def test_only_a_directory_without_files_is_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    assert is_empty(tmp_path)
    assert not is_empty(tmp_path / "gone")
    (tmp_path / "lost+found" / "file").touch()
    assert not is_empty(tmp_path)


def test_writable_layer_usage_ignores_temporary_files_and_links(tmp_path: Path) -> None:
    for name in ("layer/app/data/db", "layer/tmp/x", "layer/root/.cache/x", "host/secret"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text("12345")
    (tmp_path / "layer/out").symlink_to(tmp_path / "host")
    (tmp_path / "layer/app/link").symlink_to(tmp_path / "host/secret")
    assert largest_written_dirs("main", tmp_path / "layer") == [Written("main", "/app/data", 5)]


def test_writable_layer_path_is_found_from_the_overlay_mount() -> None:
    mounts = [
        f"9 1 0:5 / /run/{n}/rootfs rw - overlay overlay rw,upperdir=/s/{n},workdir=/w"
        for n in "ab"
    ]
    assert writable_layer("b", mounts) == Path("/s/b")
    assert writable_layer("c", mounts) is None
