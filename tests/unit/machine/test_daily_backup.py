"""The timer of `wherry install --daily-backup`, and containerd's settings in a backup."""

from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from wherry.api.errors import ConfigError
from wherry.cli import install
from wherry.machine.backup.runtime_settings import restore_settings_steps
from wherry.machine.install import paths, steps
from wherry.machine.install.facts import (
    DesiredInstallation,
    Installed,
    MachineFacts,
    SoftwareEnvironment,
)
from wherry.machine.install.install_plan import plan_install
from wherry.machine.install.record import Record, digest
from wherry.machine.life_cycle import Stage, begin_stage, end_stage
from wherry.machine.status import report
from wherry.machine.status.report import DailyBackup, SavedFile
from wherry.machine.status.rows import Severity

NOW = 1_800_000_000
HOUR = 3600
WANTED = DesiredInstallation(
    settings=None, data_dir=paths.DATA, address="10.0.0.1", master=True, node=None
)
FACTS = MachineFacts(
    software=SoftwareEnvironment(directory=paths.LIB / "new", python="/usr/bin/python3"), now=NOW
)
ENABLE = "run systemctl enable --quiet --now wherry-backup.timer"
FIRST = "run systemctl start wherry-backup.service"


def about_timer(directory: str | None, facts: MachineFacts = FACTS) -> list[str]:
    lines = map(steps.describe, plan_install(replace(WANTED, daily_backup=directory), facts))
    return [line for line in lines if "wherry-backup" in line]


def with_timer() -> MachineFacts:
    planned = plan_install(replace(WANTED, daily_backup="/mnt/nas"), FACTS)
    files = {s.path: digest(s.text.encode()) for s in planned if isinstance(s, steps.WriteFile)}
    record: Record = planned[0].record
    for path, content in files.items():
        record = record.with_file(path, content)
    return replace(FACTS, installed=Installed(record=record, files=files))


def test_daily_backup_flag_installs_a_timer_and_empty_value_removes_it() -> None:
    writes = [f"write {paths.BACKUP_UNIT}", f"write {paths.BACKUP_TIMER}"]
    assert about_timer(None) == []
    assert about_timer("/mnt/nas") == [*writes, ENABLE, FIRST]
    assert about_timer(None, with_timer()) == [ENABLE]
    assert about_timer("", with_timer()) == [
        "stop and disable wherry-backup.timer",
        "stop and disable wherry-backup.service",
        f"remove {paths.BACKUP_TIMER}",
        f"remove {paths.BACKUP_UNIT}",
    ]


def test_backup_directory_is_escaped_in_the_systemd_unit() -> None:
    planned = plan_install(replace(WANTED, daily_backup='/mnt/$a "100%"'), FACTS)
    [unit] = [
        s.text for s in planned if isinstance(s, steps.WriteFile) and s.path == paths.BACKUP_UNIT
    ]
    assert '"/var/lib/wherry" "/mnt/$$a \\"100%%\\""\nSyslog' in unit


def test_daily_backup_needs_a_master_systemd_and_an_existing_directory(
    tmp_path: Path,
) -> None:
    with pytest.raises(ConfigError, match="a flag of the masters"):
        plan_install(replace(WANTED, master=False, daily_backup="/mnt"), FACTS)
    with pytest.raises(ConfigError, match="needs systemd"):
        about_timer("/mnt", replace(FACTS, installed=Installed(systemd=False)))
    done = CliRunner().invoke(install.command, ["--dry-run", f"--daily-backup={tmp_path}/no"])
    assert "no such directory" in str(done.exception)


@pytest.mark.parametrize(
    ("daily", "saved_h", "level", "text"),
    [
        (DailyBackup(since_s=0), 25, Severity.OK, "is active"),
        (DailyBackup(since_s=0), 27, Severity.WARNING, "nothing was saved for 27 hours"),
        (DailyBackup(since_s=NOW - HOUR), None, Severity.OK, "is active"),
        (DailyBackup(since_s=NOW - 27 * HOUR), None, Severity.WARNING, "nothing was saved"),
        (DailyBackup(since_s=0), -5, Severity.WARNING, "nothing was saved"),
        (
            DailyBackup(since_s=0, failure="disk full"),
            1,
            Severity.WARNING,
            "has failed (disk full)",
        ),
        (DailyBackup(since_s=0, scheduled=False), 1, Severity.WARNING, "is stopped"),
    ],
)
def test_status_level_reflects_the_age_of_the_last_backup(
    daily: DailyBackup, saved_h: int | None, level: Severity, text: str
) -> None:
    saved = None if saved_h is None else SavedFile("/mnt/b.tar", NOW - saved_h * HOUR)
    facts = report.StatusFacts(
        directory="/d", now_s=NOW, free_bytes=0, backup=saved, daily_backup=daily
    )
    [row] = [row for row in report.status_rows(facts) if row.topic == "daily backup"]
    assert (row.level, text in row.text) == (level, True)


def test_saved_containerd_settings_are_restored_only_before_first_start(tmp_path: Path) -> None:
    own = paths.DROP_INS / "of-this-test.toml"
    for place in (own, paths.CONTAINERD_CONFIG):
        (saved := tmp_path / f"files{place}").parent.mkdir(parents=True, exist_ok=True)
        saved.write_text("version = 2")
    begin_stage(tmp_path, Stage.RESTORED)
    assert [step.command[-1] for step in restore_settings_steps(tmp_path)] == [str(own)]
    end_stage(tmp_path, Stage.RESTORED)
    assert restore_settings_steps(tmp_path) == []
