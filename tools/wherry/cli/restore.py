"""`wherry restore SOURCE`: makes this machine the cluster's only master, with an earlier state."""

from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

import click
from click.core import ParameterSource

from wherry.cli.confirmation_flags import (
    NOTHING_CHANGED,
    ConsentFlags,
    EtcdObjectsFlag,
    KeepNodesFlag,
    LostNodeFlag,
    RecoveryFileFlag,
)
from wherry.machine.backup.prepare import RestoreRequest
from wherry.machine.backup.steps import restore_machine
from wherry.machine.datastore.flags import Datastore
from wherry.machine.default_directory import default_directory, installed_directory, is_installed
from wherry.machine.install import paths
from wherry.machine.install.system_commands import as_root
from wherry.machine.installer import Installer
from wherry.machine.life_cycle import Stage, stage_of
from wherry.machine.recovery.file import is_recovery_file
from wherry.machine.settings.last_start import last_settings
from wherry.process.flags import DIRECTORY, Argument, Command


@click.command("restore", cls=Command)
def command(
    *,
    source: Annotated[Path, click.Path(path_type=Path), Argument()],
    data_dir: Annotated[
        Path | None,
        DIRECTORY,
        "A master's directory, or an empty one.  [default: ~/.wherry, /var/lib/wherry for root]",
    ] = None,
    recovery_file: RecoveryFileFlag = None,
    name: Annotated[str, "This master's name.  [default: its own, or else the saved one]"] = "",
    address: Annotated[
        str, "The address others reach it at.  [default: its own, or else the saved one]"
    ] = "",
    datastore: Datastore,
    etcd_objects: EtcdObjectsFlag = None,
    keep_credentials: Annotated[
        bool,
        (
            "Keep this master's keys, certificates, tokens and encryption keys, as after a 'wherry "
            "rotate'."
        ),
    ] = False,
    keep_nodes: KeepNodesFlag = False,
    lost_node: LostNodeFlag = (),
    force: Annotated[
        bool,
        ("Even if a quorum of the old cluster answers, or revoked credentials become valid again."),
    ] = False,
    consent: ConsentFlags,
) -> None:
    """Go back to the state in SOURCE, with this machine as the cluster's only master.

    SOURCE is an archive of 'wherry backup', a snapshot, a recovery file, or a store's directory:
    this master's own if the majority is lost. The command first prints what is lost and which
    access returns. It stops and starts an installed master, and keeps what it replaces. The other
    masters come back with 'wherry join --again'.
    """
    directory = (data_dir or default_directory()).absolute()
    given = click.get_current_context().get_parameter_source("datastore_endpoint")
    request = RestoreRequest(
        name=name,
        address=address,
        force=force,
        keep_credentials=keep_credentials,
        datastore=None if given is ParameterSource.DEFAULT else datastore,
        etcd_objects=etcd_objects,
        recovery_file=recovery_file,
        keep_nodes=keep_nodes,
        lost_nodes=lost_node,
    )
    installer = _installer_for(source, directory)
    with as_root("restore") if installer else nullcontext():
        restore_machine(source, directory, request, consent, click.echo, installer=installer)
    if consent.dry_run:
        click.echo(NOTHING_CHANGED)
    elif installer:
        click.echo("The cluster is ready.")
    else:
        click.echo(f"No volume was restored. Start the master: {_start_command(directory)}")


def _installer_for(source: Path, directory: Path) -> Installer | None:
    """Return what stops and starts this master; None if the owner runs `wherry up`."""
    if is_installed(directory):
        return Installer(repairs=True, snapshot=False)
    is_empty = stage_of(directory) in (Stage.NEW, Stage.RESTORING, Stage.RECOVERING)
    # Only a running cluster gets its volumes back. Another directory is no wish to be installed.
    if is_empty and directory == paths.DATA and is_recovery_file(source):
        return Installer(given={"role": ["master", "node"]}, installs=True)
    return None


def _start_command(directory: Path) -> str:
    is_default = directory == (installed_directory() or paths.DATA)
    was_installed = last_settings(directory).runtime_endpoint == paths.OWN_ENDPOINT
    if not (was_installed or directory == installed_directory()):
        return f"wherry up --data-dir {directory}"
    return "sudo wherry install" if is_default else f"sudo wherry install --data-dir {directory}"
