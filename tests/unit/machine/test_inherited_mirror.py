"""Which `--registry-mirror` a joining master gets."""

from pathlib import Path

import pytest

from wherry.machine.data_directory import INHERITED_MIRROR
from wherry.machine.install.file_templates import render_mirror_hosts
from wherry.machine.shared.inherited_mirror import (
    forget_inherited_mirror,
    inherited_mirror,
    mirror_to_hand_over,
)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        (render_mirror_hosts("10.0.0.9:5000"), "http://10.0.0.9:5000"),
        (render_mirror_hosts("https://images.example"), "https://images.example"),
        (render_mirror_hosts("localhost:5000"), ""),
        (render_mirror_hosts("[::1]:5000"), ""),
        ('server = "https://me:secret@images.example"', ""),
        ('server = "https://images.example/v2/cache"', ""),
        ("no TOML", ""),
    ],
)
def test_only_a_mirror_that_others_can_use_is_handed_over(tmp_path: Path, text, url) -> None:
    (file := tmp_path / "hosts.toml").write_text(text)
    assert mirror_to_hand_over(file) == url


def test_the_mirror_is_inherited_once_and_replaces_none(tmp_path: Path) -> None:
    own = tmp_path / "hosts.toml"
    (tmp_path / INHERITED_MIRROR).write_text("http://10.0.0.9:5000")
    assert inherited_mirror(tmp_path, own) == "http://10.0.0.9:5000"
    own.touch()
    assert inherited_mirror(tmp_path, own) is None
    own.unlink()
    forget_inherited_mirror(tmp_path)
    assert inherited_mirror(tmp_path, own) is None
