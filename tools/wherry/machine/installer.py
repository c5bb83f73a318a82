"""The steps that `wherry install`, `wherry restore` and `wherry join --again` share."""

from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

import click
import msgspec

from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.machine.backup.runtime_settings import restore_settings_steps
from wherry.machine.install import file_templates, paths, steps, upgrade
from wherry.machine.install.checks import run_preflight_checks
from wherry.machine.install.desired_state import data_directory, desired_installation
from wherry.machine.install.facts import DesiredInstallation, MachineFacts
from wherry.machine.install.install_plan import initial_record, plan_install
from wherry.machine.install.machine_inspection import observe_machine
from wherry.machine.install.record import Record
from wherry.machine.install.service_control import services_of
from wherry.machine.install.step_runner import StepRunner
from wherry.machine.masters.skipped_release import refuse_skipped_release
from wherry.machine.settings.flag_merging import Values
from wherry.machine.shared.inherited_mirror import inherited_mirror
from wherry.machine.upgrade_notes.api_reading import read_cluster_notes


@dataclass(kw_only=True)
class Installer:
    """The flags of `wherry install`; `given` has those of `wherry up`.

    Attributes:
        installs: A restore is to install an empty machine.
        repairs: The machine is installed, and only its data directory changes. No check may then
            keep it from starting again.
    """

    given: Values = field(default_factory=dict)
    mirror: str | None = None
    daily_backup: str | None = None
    plain_backup: bool = False
    firewall: bool | None = None
    snapshot: bool = True
    trial: bool = True
    ignored_checks: tuple[str, ...] = ()
    timeout_s: float = 180
    installs: bool = False
    repairs: bool = False
    _warned: set[str] = field(default_factory=set)
    _has_stopped: bool = False

    @cached_property
    def data_dir(self) -> Path:
        return data_directory(self.given)

    @cached_property
    def step_runner(self) -> StepRunner:
        return StepRunner(
            Record(data_dir=str(self.data_dir)), click.echo, SystemClock(), self.timeout_s
        )

    @property
    def address(self) -> str:
        """Return the address that a first installation would choose."""
        return desired_installation(self.given).address

    def inspect_machine(
        self, *, joining: bool = False, checks: bool = True
    ) -> tuple[DesiredInstallation, MachineFacts]:
        """Return the desired installation and the machine's state, once the checks have passed."""
        wanted = desired_installation(self.given, joining=joining)
        inherited = inherited_mirror(self.data_dir, paths.MIRROR)
        wanted = replace(
            wanted,
            mirror=inherited if self.mirror is None else self.mirror,
            firewall=self.firewall,
            snapshot=self.snapshot,
            daily_backup=self.daily_backup,
            plain_backup=self.plain_backup,
            trial=wanted.trial if self.trial and not self.repairs else None,
        )
        facts = observe_machine(wanted, SystemClock().now())
        if checks and not self.repairs:
            if not self.installs:
                refuse_skipped_release(wanted, facts, joining=joining)
            self._run_checks(wanted, facts)
            if not joining and upgrade.closes_access(facts.installed):
                facts = replace(facts, cluster_notes=read_cluster_notes(wanted, facts.now))
        return wanted, facts

    def prepare_restore(self, *, needs_restic: bool) -> None:
        """Check an empty machine before it gets any data, and install what fetches that."""
        if not (self.installs or needs_restic):
            return
        wanted, facts = self.inspect_machine()
        found: list[steps.Step] = [_save_record_step(wanted, facts)]
        if needs_restic and "restic" not in facts.programs and facts.manager:
            found.append(steps.InstallPackages(facts.manager, ("restic",)))
        self.step_runner.perform(found)

    def stop(self) -> bool:
        """Stop Wherry's service, which leaves the pods running; tell whether it ran."""
        if not services_of(self.data_dir).is_running(paths.SERVICE):
            return False
        self._has_stopped = True
        self.step_runner.perform([steps.StopService(paths.SERVICE)])
        return True

    def resume(self) -> None:
        """Start the service again if `stop` has stopped it."""
        if self._has_stopped:
            self.step_runner.perform([steps.RestartService(paths.SERVICE, file_templates.UP)])

    def start(self) -> tuple[DesiredInstallation, MachineFacts]:
        """Install or upgrade the machine, and wait until it is ready; return what was found."""
        wanted, facts = self.inspect_machine()
        if restored := restore_settings_steps(wanted.data_dir):
            self.step_runner.perform([_save_record_step(wanted, facts), *restored])
            wanted, facts = self.inspect_machine()
        self.step_runner.perform(plan_install(wanted, facts))
        return wanted, facts

    def _run_checks(self, wanted: DesiredInstallation, facts: MachineFacts) -> None:
        failed = []
        for finding in run_preflight_checks(wanted, facts):
            if finding.fatal and finding.check not in self.ignored_checks:
                failed.append(f"\n  [{finding.check}] {finding.message}")
            elif finding.check not in self._warned:
                self._warned.add(finding.check)
                click.echo(f"warning: {finding.message}", err=True)
        if failed:
            raise ConfigError(
                f"nothing was installed:{''.join(failed)}\nto continue anyway: --ignore-check NAME"
            )


def _save_record_step(wanted: DesiredInstallation, facts: MachineFacts) -> steps.SaveRecord:
    record = facts.installed.record or initial_record(facts.installed, wanted.data_dir, None)
    return steps.SaveRecord(msgspec.structs.replace(record, data_dir=str(wanted.data_dir)))
