"""Asks systemd how the timer of `wherry install --daily-backup` has fared."""

from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.machine.install import paths
from wherry.machine.install.commands import ask
from wherry.machine.install.record import parse_record
from wherry.machine.status.report import DailyBackup


def daily_backup(directory: Path) -> DailyBackup | None:
    """Return its state; None unless the installation of this data directory has one."""
    try:
        record = parse_record(paths.RECORD.read_bytes())
        if not record.daily_backup or not directory.samefile(record.data_dir):
            return None
    except (OSError, ConfigError):
        return None
    timer = paths.BACKUP_TIMER
    return DailyBackup(
        since_s=timer.stat().st_mtime if timer.exists() else 0,
        scheduled=_show(timer, "ActiveState") == "active",
        failure=_failure(),
    )


def _failure() -> str:
    """Return the last line of a run that has failed, or else systemd's word for how it ended."""
    if (result := _show(paths.BACKUP_UNIT, "Result")) in ("", "success"):
        return ""
    run = f"_SYSTEMD_INVOCATION_ID={_show(paths.BACKUP_UNIT, 'InvocationID')}"
    return (ask("journalctl", "--quiet", "--lines=1", "--output=cat", run) or "").strip() or result


def _show(unit: Path, key: str) -> str:
    return (ask("systemctl", "show", "--value", f"--property={key}", unit.name) or "").strip()
