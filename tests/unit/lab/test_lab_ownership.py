"""Which directories a lab may remove."""

import contextlib
from pathlib import Path

import pytest

from lablib.errors import LabError
from lablib.ownership import check_new_name, check_removable


@pytest.mark.parametrize(
    ("lab", "files", "removable"),
    [
        ("lab", [], True),
        ("lab", ["data/lab/agent-args", "data/lab/pki/ca.key"], True),  # after a reboot
        ("lab", ["data/lab/log/master-1-store.log"], True),
        ("lab", ["run/lab/lab.json", "data/lab/pki/ca.key"], True),  # half removed
        ("lab", ["run/lab/node-1/agent.pid"], True),
        ("store", ["run/store/lab.json", "data/store/agent-args"], True),
        ("store", ["data/store/wal/1"], False),
        ("store", ["run/store/lab.json", "data/store/wal/1"], False),
        ("photos", ["data/photos/a.jpg"], False),
        ("photos", ["run/photos/a.sock"], False),
        ("token", ["data/token"], False),
    ],
)
def test_only_directories_owned_by_a_lab_can_be_removed(
    tmp_path: Path, lab: str, files: list[str], removable
) -> None:
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    with contextlib.nullcontext() if removable else pytest.raises(LabError, match="not a lab's"):
        check_removable(lab, tmp_path / "data", tmp_path / "run")


def test_lab_name_cannot_collide_with_a_data_dir_entry() -> None:
    check_new_name("lab")
    with pytest.raises(LabError, match="belongs to `wherry up`"):
        check_new_name("agent")
