"""`store.replaced-N`: the stores that a restore, a join or a move to etcd has set aside."""

from pathlib import Path

from wherry.machine.data_directory import REPLACED_STORE
from wherry.process.files import sync_directory


def replaced_stores(directory: Path) -> dict[int, Path]:
    """Return the replaced stores of a data directory by their numbers, which ascend."""
    names = (
        (path.name.removeprefix(REPLACED_STORE), path)
        for path in directory.glob(f"{REPLACED_STORE}*")
    )
    return {int(number): path for number, path in names if number.isdecimal()}


def set_store_aside(directory: Path) -> Path | None:
    """Rename the directory's store durably, and return its new path; None if there is no store."""
    if not (directory / "store").exists():
        return None
    aside = directory / f"{REPLACED_STORE}{max(replaced_stores(directory), default=0) + 1}"
    (directory / "store").rename(aside)
    sync_directory(directory)
    return aside
