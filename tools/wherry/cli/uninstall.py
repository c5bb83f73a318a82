"""`wherry uninstall`: removes the services, pods and files that `wherry install` has set up."""

import asyncio
from pathlib import Path
from typing import Annotated

import click

from wherry.cli.confirmation_flags import NOTHING_CHANGED, ConsentFlags
from wherry.client.clock import SystemClock
from wherry.machine.install import legacy_provisioning, paths, steps
from wherry.machine.install.desired_state import desired_installation as wanted_from
from wherry.machine.install.install_plan import initial_record
from wherry.machine.install.machine_inspection import (
    observe_installed,
    read_record,
    read_text_or_empty,
)
from wherry.machine.install.removal import plan_removal
from wherry.machine.install.step_runner import StepRunner
from wherry.machine.install.system_commands import as_root
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.leave import leave_store_members, retire_store
from wherry.machine.step_back.purge import plan_purge
from wherry.process.flags import Command


@click.command("uninstall", cls=Command)
def command(
    *,
    purge: Annotated[bool, "Also remove volumes, store, keys, images and settings."] = False,
    keep_member: Annotated[
        bool, "On one of several masters: stay a member of the store, which then counts it as down."
    ] = False,
    consent: ConsentFlags,
) -> None:
    """Stop this machine's pods, and remove their mounts, network and cgroups, and Wherry's units.

    On one of several masters, the master first leaves the store's cluster; if it cannot, nothing is
    changed. --purge first lists the volumes and objects that are lost.
    """
    dry_run = consent.dry_run
    with as_root("uninstall"):
        record = read_record()
        first = list[steps.Step]()
        if (
            record is None
            and legacy_provisioning.unit_flags(read_text_or_empty(paths.UNIT)) is not None
        ):
            # Scripts of an earlier release have set this host up: its settings are in the unit.
            wanted = wanted_from({})
            record = initial_record(
                observe_installed(wanted.data_dir), wanted.data_dir, wanted.node
            )
            first.append(steps.SaveRecord(record))
            if wanted.settings and not purge:
                first.append(steps.WriteFile(paths.SETTINGS, wanted.settings, 0o600))
        if record is None:
            click.echo(f"Wherry is not installed here: there is no {paths.RECORD}")
            return
        data = Path(record.data_dir)
        if purge:
            others = _has_other_masters(data, keep_member=keep_member)
            consent.confirm_plan(lambda: (plan_purge(data, has_other_masters=others), None))
        performer = StepRunner(record, click.echo, SystemClock())
        left = not keep_member and asyncio.run(
            leave_store_members(data, click.echo, dry_run=dry_run)
        )
        if left and not dry_run:
            performer.perform([steps.StopService(paths.SERVICE)])
            click.echo(f"move the store to {retire_store(data)}")
        installed = observe_installed(data)
        planned = [*first, *plan_removal(record, installed, purge=purge)]
        if dry_run:
            click.echo("\n".join([*map(steps.describe, planned), NOTHING_CHANGED]))
        else:
            performer.perform(planned)


def _has_other_masters(data: Path, *, keep_member: bool) -> bool:
    cluster = read_masters(data)
    if keep_member or cluster.datastore:
        return len(cluster.masters) > 1
    # A learner does not count.
    return asyncio.run(leave_store_members(data, lambda _line: None, dry_run=True))
