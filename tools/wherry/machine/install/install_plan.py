"""The steps that install or upgrade Wherry on a machine. Pure.

A file is written only if it is missing, or has a content that the record knows. Wherry's processes
are always restarted, which costs no pod: a run that was killed may have left them on older files.
containerd is restarted only if its program or its settings have changed.

An upgrade makes the new copy beside the running one, saves a snapshot, and then points the launcher
at the new copy. The copy that it replaces stays until the next upgrade has succeeded.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from wherry.machine.install import (
    containerd_drop_ins,
    daily_backup,
    file_templates,
    firewall,
    legacy_provisioning,
    packages,
    paths,
    upgrade,
)
from wherry.machine.install.facts import DesiredInstallation, Installed, MachineFacts
from wherry.machine.install.record import InstalledNode, Record, digest
from wherry.machine.install.steps import (
    ChangeFirewall,
    CopyCniPlugins,
    CopySoftware,
    FetchExtras,
    InstallPackages,
    NarrowFirewall,
    Note,
    RecordRollbackTarget,
    RemovePath,
    RestartService,
    RunCommand,
    SaveRecord,
    SaveSnapshot,
    SetMemberAccess,
    StartStandbyDns,
    Step,
    WaitReady,
    WriteFile,
)
from wherry.machine.kubectl.plan import kubectl_step, plugin_launcher
from wherry.machine.machine_file import FILE_NAME
from wherry.machine.ports import FOR_NEWCOMERS, TCP

_START: Final = RestartService(paths.SERVICE, file_templates.UP)


def initial_record(installed: Installed, data_dir: Path, node: InstalledNode | None) -> Record:
    """Return the initial `installed.json` record for a machine that has none.

    Files that the provisioning scripts of earlier releases wrote are recorded as Wherry's.
    """
    missing = [path for path in (*paths.DIRECTORIES, data_dir) if path not in installed.present]
    inherited = paths.POD_TREES if installed.has_run_pods else ()
    record = Record(
        data_dir=str(data_dir), node=node, directories=tuple(map(str, (*inherited, *missing)))
    )
    if legacy_provisioning.unit_flags(installed.unit) is not None:
        record = record.with_file(paths.UNIT, installed.files[paths.UNIT])
    for path, text in legacy_provisioning.FILES.items():
        if installed.files.get(path) == digest(text.encode()):
            record = record.with_file(path, installed.files[path])
    return record


def plan_install(wanted: DesiredInstallation, facts: MachineFacts) -> list[Step]:
    """Return the ordered steps that install or upgrade Wherry as `wanted` on this machine."""
    software = facts.software
    installed = facts.installed
    record = _updated_record(wanted, facts)
    steps: list[Step] = [*map(Note, upgrade.closing_notes(wanted, facts)), SaveRecord(record)]
    steps += _software_steps(wanted, facts, record)
    current = upgrade.current_environment(installed)
    replaced = None if current == software.directory else current
    # A host of the provisioning scripts runs without a copy.
    is_upgrade = replaced is not None or (current is None and installed.running)
    if is_upgrade and wanted.snapshot and ("store" in installed.data or installed.on_etcd):
        steps.append(SaveSnapshot(upgrade.snapshot_file(wanted.data_dir)))
    if replaced:
        steps.append(RecordRollbackTarget(str(replaced)))
    steps += _settings_steps(wanted)
    for path, text, mode in (
        *_files_to_install(wanted, facts),
        *daily_backup.timer_unit_files(record),
    ):
        steps += _write_file_steps(WriteFile(path, text, mode), installed, record)
    if wanted.daily_backup == "":
        steps += daily_backup.remove_timer_steps(record, installed)
    steps += _unused_drop_in_notes(wanted, facts, record)
    steps += _registry_mirror_steps(wanted, installed, record)
    if wanted.node and facts.knows_modules:
        steps.append(RunCommand(("modprobe", "--all", *file_templates.MODULES), needed=False))
    opening, narrowing = _firewall_steps(wanted, facts, record)
    steps += opening
    if installed.systemd:
        steps.append(RunCommand(("systemctl", "daemon-reload")))
    if wanted.dns and installed.running and "dns" in installed.data:
        steps.append(StartStandbyDns(wanted.dns))
    if wanted.has_own_runtime and _needs_runtime_restart(facts, steps):
        steps.append(_restart_runtime(facts))
    steps += [_START, _wait_ready_step(wanted, facts, record, replaced, steps), *narrowing]
    steps += daily_backup.start_timer_steps(wanted, record, installed)
    if wanted.master:  # last, so that a start that is undone leaves no launcher of a removed copy
        steps += _kubectl_steps(wanted, facts, record)
    kept = (software.directory, replaced or Path(record.previous))
    return steps + [RemovePath(old) for old in installed.environments if old not in kept]


def _settings_steps(wanted: DesiredInstallation) -> Iterator[Step]:
    """Yield the steps that write `config.yaml` and then update or remove `machine.yaml`.

    In this order, a setting that moves is in one of the two files even after a crash.
    """
    yield from map(Note, wanted.notes)
    if wanted.settings is not None:
        yield WriteFile(paths.SETTINGS, wanted.settings, 0o600)
    if wanted.machine_file:
        yield WriteFile(wanted.data_dir / FILE_NAME, wanted.machine_file)
    elif wanted.machine_file == "":
        yield RemovePath(wanted.data_dir / FILE_NAME)


def _wait_ready_step(
    wanted: DesiredInstallation,
    facts: MachineFacts,
    record: Record,
    replaced: Path | None,
    before: Sequence[Step],
) -> WaitReady:
    """Return the `WaitReady` step, including the steps that undo `before` if the start fails."""
    installed = facts.installed
    new = facts.software
    back: list[Step] = []
    undone: list[str] = []
    afterwards: list[Step] = []
    advice = ""
    if replaced:
        advice = upgrade.why_rollback_impossible(installed, replaced, new.release, wanted.data_dir)
    elif Path(record.previous) in installed.environments:
        # This may be the second run of an upgrade that was interrupted, or has timed out.
        advice = "if the last upgrade is the cause: sudo wherry install --rollback"
    # Also to a release that `--rollback` refuses: a version that has never been ready has given the
    # cluster nothing to rely on, and the earlier settings return too.
    if replaced and upgrade.can_read_store(installed, replaced, new.release):
        old = installed.release_of(replaced)
        advice = (
            advice or f"to go back to Wherry {old} in {replaced}: sudo wherry install --rollback"
        )
        undone.append(f"the upgrade to {new.release} is undone, and Wherry {old} is ready again")
        back += [
            *_revert_program_steps(installed, replaced, before),
            RecordRollbackTarget(record.previous),
        ]
        if str(new.directory) != record.previous:
            afterwards.append(RemovePath(new.directory))
    # A process may refuse a flag that `wherry up` only passes on: that must not cost the cluster.
    if wanted.settings is not None and wanted.old_settings:
        back.append(WriteFile(paths.SETTINGS, wanted.old_settings, 0o600))
        undone.append("the earlier settings are restored")
    config = paths.CONTAINERD_CONFIG
    if facts.runtime_config and any(isinstance(s, WriteFile) and s.path == config for s in before):
        back += [WriteFile(config, facts.runtime_config, 0o600), _restart_runtime(facts)]
        remedy = f": check your files in {paths.DROP_INS}" if facts.drop_ins else ""
        undone.append(f"the earlier {config.name} is restored{remedy}")
    if not back:
        return WaitReady(advice=advice, trial=wanted.trial)
    otherwise = (*back, _START, WaitReady(), *afterwards)
    return WaitReady(otherwise, "; ".join(undone), advice, wanted.trial)


def _revert_program_steps(
    installed: Installed, earlier: Path, before: Sequence[Step]
) -> Iterator[Step]:
    """Yield the steps that point the launchers at the copy `earlier` and restore the old unit.

    The earlier version may not understand the commands of the new systemd unit.
    """
    written = {step.path for step in before if isinstance(step, WriteFile)}
    for path in (paths.LAUNCHER, paths.COMMAND):
        if path in written:
            yield WriteFile(path, file_templates.render_launcher(earlier), 0o755)
    if paths.UNIT in written and installed.unit:
        yield WriteFile(paths.UNIT, installed.unit)
        yield RunCommand(("systemctl", "daemon-reload"))


def _updated_record(wanted: DesiredInstallation, facts: MachineFacts) -> Record:
    installed = facts.installed
    record = installed.record or initial_record(installed, wanted.data_dir, wanted.node)
    if installed.record is None or installed.record.node is None:
        record = replace(record, nftables=facts.nftables, forwarded=facts.forwards)
    if wanted.daily_backup is not None:
        record = replace(record, daily_backup=wanted.daily_backup, plain_backup=wanted.plain_backup)
    new = () if wanted.data_dir in installed.present else (str(wanted.data_dir),)
    return replace(
        record,
        data_dir=str(wanted.data_dir),
        node=wanted.node,
        directories=tuple(dict.fromkeys((*record.directories, *new))),
        manages_firewall=record.manages_firewall if wanted.firewall is None else wanted.firewall,
    )


def _software_steps(
    wanted: DesiredInstallation, facts: MachineFacts, record: Record
) -> Iterator[Step]:
    software = facts.software
    if facts.manager:
        names = packages.packages_of(facts.missing_programs(wanted), facts.manager)
        if names or record.unfinished:
            yield InstallPackages(facts.manager, tuple(dict.fromkeys((*record.unfinished, *names))))
    if not software.complete:
        yield CopySoftware(software)
    if software.extras:
        yield FetchExtras(software.directory, software.extras)
    if wanted.has_own_runtime:
        yield CopyCniPlugins()


def _containerd_path(facts: MachineFacts) -> str:
    return facts.programs.get("containerd", "/usr/bin/containerd")


def _needs_runtime_restart(facts: MachineFacts, before: Sequence[Step]) -> bool:
    written = {step.path for step in before if isinstance(step, WriteFile)}
    has_new_settings = bool(written & {paths.CONTAINERD_CONFIG, paths.RUNTIME_UNIT})
    return has_new_settings or not facts.is_containerd_current


def _kubectl_steps(
    wanted: DesiredInstallation, facts: MachineFacts, record: Record
) -> Iterator[Step]:
    for step in (
        kubectl_step(wanted, facts, record),
        plugin_launcher(facts),
    ):
        if isinstance(step, WriteFile):
            yield from _write_file_steps(step, facts.installed, record)
        elif step is not None:
            yield step


def _restart_runtime(facts: MachineFacts) -> RestartService:
    return RestartService(
        paths.RUNTIME_SERVICE, file_templates.runtime_command(_containerd_path(facts))
    )


def _files_to_install(
    wanted: DesiredInstallation, facts: MachineFacts
) -> Iterator[tuple[Path, str, int]]:
    systemd = facts.installed.systemd
    data = wanted.data_dir
    for path in (paths.LAUNCHER, paths.COMMAND):
        yield path, file_templates.render_launcher(facts.software.directory), 0o755
    if wanted.has_own_runtime:
        config = file_templates.containerd_config(
            data,
            # With cgroup v2 the whole hierarchy is systemd's.
            systemd_cgroup=systemd and facts.cgroup_v2,
            pause_image=wanted.pause_image,
            restrict_oom=not facts.may_lower_oom,
        )
        # A drop-in may hold the password of a registry.
        yield (
            paths.CONTAINERD_CONFIG,
            containerd_drop_ins.merge_drop_ins(config, facts.drop_ins),
            0o600,
        )
    if systemd and wanted.has_own_runtime:
        yield (
            paths.RUNTIME_UNIT,
            file_templates.render_runtime_unit(_containerd_path(facts), data),
            0o644,
        )
        yield paths.QUIET_MOUNTS, file_templates.render_quiet_mounts_drop_in(), 0o644
    if systemd and wanted.node:
        yield paths.MODULES, file_templates.render_modules_load(), 0o644
    if systemd:
        yield (
            paths.UNIT,
            file_templates.render_service_unit(wanted.node.endpoint if wanted.node else None, data),
            0o644,
        )


def _write_file_steps(write: WriteFile, installed: Installed, record: Record) -> list[Step]:
    found = installed.files.get(write.path)
    if found == digest(write.text.encode()):
        return []
    if found is None or record.has_written(write.path, found) or write.path == paths.LAUNCHER:
        return [write]
    return [Note(f"keep {write.path}, which was modified")]


def _unused_drop_in_notes(
    wanted: DesiredInstallation, facts: MachineFacts, record: Record
) -> Iterator[Note]:
    config = paths.CONTAINERD_CONFIG
    found = facts.installed.files.get(config)
    if facts.drop_ins and not wanted.has_own_runtime:
        yield Note(f"{paths.DROP_INS} has no effect: Wherry runs no containerd of its own here")
    elif facts.drop_ins and found is not None and not record.has_written(config, found):
        yield Note(f"{paths.DROP_INS} has no effect: move your changes there, and remove {config}")


def _registry_mirror_steps(
    wanted: DesiredInstallation, installed: Installed, record: Record
) -> list[Step]:
    if wanted.mirror and not wanted.has_own_runtime:
        effect = "has no effect on pods" if wanted.master else "has no effect"
        return [Note(f"--registry-mirror {effect}: Wherry runs no containerd of its own here")]
    if wanted.mirror:
        return _write_file_steps(
            WriteFile(paths.MIRROR, file_templates.render_mirror_hosts(wanted.mirror)),
            installed,
            record,
        )
    ours = record.has_written(paths.MIRROR, installed.files.get(paths.MIRROR, ""))
    return [RemovePath(paths.MIRROR)] if wanted.mirror == "" and ours else []


def _firewall_steps(
    wanted: DesiredInstallation, facts: MachineFacts, record: Record
) -> tuple[list[Step], list[Step]]:
    """Return the steps before the start, which open, and those after it, which narrow."""
    active = facts.firewall
    if active is None:
        return [], []
    subnets = [str(a.network) for _, a in facts.addresses if str(a.ip) == wanted.address]
    if not (record.manages_firewall and subnets):
        ended = [SetMemberAccess(None)] if paths.FIREWALL in facts.installed.files else []
        return [*(ChangeFirewall(rule, add=False) for rule in record.firewall), *ended], []
    subnet = subnets[0].removesuffix("/32")
    clients = {port.name: port.clients for port in TCP if port.clients}
    ports = {name: port for name, _, port in wanted.listeners if name in clients}
    wide = [ports.pop(name) for name in FOR_NEWCOMERS if name in ports]
    narrow = [
        *(
            firewall.OpenPort(port, masters_only=clients[name] == "masters")
            for name, port in ports.items()
        ),
        *map(firewall.OpenPort, wanted.addon_ports),
    ]
    rules = list(
        firewall.required_rules(active, subnet, wide, wanted.pod_ranges, overlay=wanted.overlay)
    )
    opening: list[Step] = [
        *(ChangeFirewall(rule, add=True) for rule in rules if rule not in active.rules),
        SetMemberAccess(firewall.member_access(active, subnet, narrow, node=bool(wanted.node))),
    ]
    former = tuple(rule for rule in record.firewall if rule not in rules)
    return opening, [NarrowFirewall(former, wanted.address, wanted.master)] if former else []
