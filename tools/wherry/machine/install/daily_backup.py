"""The systemd timer of `wherry install --daily-backup DIR`, which runs `wherry backup`. Pure."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.install import paths
from wherry.machine.install.facts import DesiredInstallation, Installed
from wherry.machine.install.file_templates import HEAD, quote_for_unit
from wherry.machine.install.record import Record
from wherry.machine.install.steps import RemovePath, RunCommand, Step, StopService

SERVICE: Final = paths.BACKUP_UNIT.name
TIMER: Final = paths.BACKUP_TIMER.name
_UNITS: Final = (paths.BACKUP_TIMER, paths.BACKUP_UNIT)
_TIMER_TEXT: Final = f"""\
{HEAD}[Unit]
Description=Wherry's daily backup

[Timer]
OnCalendar=03:30
# For a machine that was off at that time. Persistent= would run it while the store starts.
OnBootSec=15min

[Install]
WantedBy=timers.target
"""


def timer_unit_files(record: Record) -> Iterator[tuple[Path, str, int]]:
    """Yield (path, text, mode) of the daily backup's systemd service and timer, if it is enabled.

    The service writes one archive per weekday and host name, so masters can share a directory.
    """
    if not record.daily_backup:
        return
    plain = " --plain" if record.plain_backup else ""
    script = f'exec "$$0" backup{plain} --data-dir "$$1" "$$2/%H-$$(date +%%a).tar"'
    places = [quote_for_unit(Path(each)) for each in (record.data_dir, record.daily_backup)]
    arguments = " ".join(places).replace("$", "$$")
    service = f"""\
{HEAD}[Unit]
Description=Wherry's daily backup
After={paths.SERVICE}.service
RequiresMountsFor={" ".join(places)}

[Service]
Type=oneshot
Environment=LC_ALL=C.UTF-8
ExecStart=/bin/sh -c '{script}' {paths.LAUNCHER} {arguments}
SyslogIdentifier={paths.BACKUP_UNIT.stem}
TimeoutStartSec=6h
"""
    yield paths.BACKUP_UNIT, service, 0o644
    yield paths.BACKUP_TIMER, _TIMER_TEXT, 0o644


def start_timer_steps(
    wanted: DesiredInstallation, record: Record, installed: Installed
) -> Iterator[Step]:
    """Yield the steps that enable the backup timer, to be run once the cluster is ready.

    If `--daily-backup` was given in this run, a first backup shows that it works.

    Raises:
        ConfigError: `--daily-backup` is given on a node, or on a machine without systemd.
    """
    if wanted.daily_backup and not wanted.master:
        raise ConfigError("--daily-backup is a flag of the masters: a node has no store to save")
    if wanted.daily_backup and not installed.systemd:
        raise ConfigError("--daily-backup needs systemd: have cron run 'wherry backup FILE'")
    if record.daily_backup:
        yield RunCommand(("systemctl", "enable", "--quiet", "--now", TIMER))
    if wanted.daily_backup:
        yield RunCommand(("systemctl", "start", SERVICE))


def stop_timer_steps(record: Record, installed: Installed) -> Iterator[Step]:
    """Yield the steps that stop the backup timer and service that Wherry wrote; backups stay."""
    for path in _UNITS:
        if path in installed.files and str(path) in record.files:
            yield StopService(path.name)


def remove_timer_steps(record: Record, installed: Installed) -> Iterator[Step]:
    """Yield the steps that stop the backup timer and delete its units, except hand-edited ones."""
    yield from stop_timer_steps(record, installed)
    yield from (
        RemovePath(path)
        for path in _UNITS
        if record.has_written(path, installed.files.get(path, ""))
    )
