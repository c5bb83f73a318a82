"""The life cycle of a machine: its stages, how each is recognised, and what it forbids.

    NEW        --wherry up-------->  MANUAL  --wherry install-->  INSTALLED
    NEW        --wherry join------>  JOINING  -->  MANUAL
    any        --wherry restore--->  RESTORING  -->  RESTORED  --first start-->  MANUAL, INSTALLED
    NEW        --install --restore-> RECOVERING, with a restore inside  -->  INSTALLED
    INSTALLED  --wherry install--->  UPGRADING  -->  INSTALLED

A command writes its marker before its first change and removes it after its last, so a command that
was killed leaves its stage behind, and completes it when it is run again. The markers' names are
those of earlier releases, which have to understand them after a rollback.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.default_directory import installed_record, is_installed
from wherry.process.files import sync_directory


class Stage(Enum):
    """A stage of a machine; `STAGES` describes each."""

    JOINING = auto()
    RESTORING = auto()
    RECOVERING = auto()
    RESTORED = auto()
    UPGRADING = auto()
    INSTALLED = auto()
    MANUAL = auto()
    NEW = auto()


@dataclass(frozen=True, slots=True)
class StageRule:
    """What holds in a stage.

    Attributes:
        marker: The file in the data directory by which it is recognised.
        holds: Recognises it without a marker.
        command: What the owner runs again if the stage lasts.
        usable: The directory may be started and saved. A start would otherwise found another
            cluster, or mix two.
    """

    marker: str = ""
    holds: Callable[[Path], bool] = lambda _directory: False
    command: str = ""
    usable: bool = True


def _is_upgrading(directory: Path) -> bool:
    """Tell this from `installed.json`, which an earlier release rewrites in a rollback."""
    record = installed_record()
    return record is not None and record.upgrading and is_installed(directory)


STAGES: Final = {
    Stage.JOINING: StageRule("join.unfinished", command="wherry join", usable=False),
    Stage.RESTORING: StageRule("restore.unfinished", command="wherry restore", usable=False),
    Stage.RECOVERING: StageRule("recovery.unfinished"),
    Stage.RESTORED: StageRule("restore.unstarted"),
    Stage.UPGRADING: StageRule(holds=_is_upgrading, command="sudo wherry install"),
    Stage.INSTALLED: StageRule(holds=is_installed),
    Stage.MANUAL: StageRule("pki"),
    Stage.NEW: StageRule(holds=lambda _directory: True),
}
"""The first stage that holds is the machine's."""


def stage_marker_file(directory: Path, stage: Stage) -> Path:
    """Return the file that marks `stage`."""
    return directory / STAGES[stage].marker


def is_in_stage(directory: Path, stage: Stage) -> bool:
    """Tell whether `stage` holds, even if an earlier one of the table does too."""
    rule = STAGES[stage]
    return (bool(rule.marker) and stage_marker_file(directory, stage).exists()) or rule.holds(
        directory
    )


def stage_of(directory: Path) -> Stage:
    """Return the stage of the machine whose data directory is `directory`."""
    return next(stage for stage in STAGES if is_in_stage(directory, stage))


def begin_stage(directory: Path, stage: Stage) -> None:
    """Write the marker of `stage`, durably."""
    stage_marker_file(directory, stage).touch()
    sync_directory(directory)


def end_stage(directory: Path, stage: Stage) -> None:
    """Remove the marker of `stage`, durably, if it is there."""
    if stage_marker_file(directory, stage).exists():
        stage_marker_file(directory, stage).unlink()
        sync_directory(directory)


def refuse_unusable(directory: Path) -> None:
    """Raise `ConfigError` if an interrupted command has left `directory` half written."""
    if not (rule := STAGES[stage_of(directory)]).usable:
        raise ConfigError(f"'{rule.command}' did not finish in {directory}: run it again")
