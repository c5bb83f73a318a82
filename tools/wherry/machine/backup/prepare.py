"""Compares the source of a restore with the present state, and makes the plan.

This part of a restore changes nothing.
"""

import asyncio
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePath

from wherry.api.errors import ConfigError
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.machine import lock
from wherry.machine.backup import encryption, retired_credentials
from wherry.machine.backup.archive_metadata import BackupContents
from wherry.machine.backup.encryption import EncryptionConfigFile
from wherry.machine.backup.etcd_restore import inspect_etcd, with_saved_files
from wherry.machine.backup.old_masters import ask_old_masters, old_masters
from wherry.machine.backup.restore_plan import (
    KeptFromPresent,
    RestoredFiles,
    is_outside_data_directory,
    plan_lone_master,
    plan_restored_files,
    without_datastore,
)
from wherry.machine.backup.source import RestoreSource
from wherry.machine.datastore.flags import Datastore
from wherry.machine.init import parse_host
from wherry.machine.join.master_files import ENCRYPTION_FILE
from wherry.machine.join.token_files import TOKENS
from wherry.machine.machine_name import name_in_store
from wherry.machine.masters.address_files import read_masters
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.settings.flag_merging import overlay_flags
from wherry.machine.settings.last_start import last_settings
from wherry.machine.step_back import current_state, revocations, store_state
from wherry.machine.step_back.consequences import StepBackPlan, plan_step_back
from wherry.machine.step_back.kept_addresses import kept_addresses
from wherry.machine.step_back.operator_status import statuses_to_keep
from wherry.machine.step_back.plan_inputs import (
    ClusterState,
    EtcdObjects,
    RestoreEnvironment,
    StoreState,
    TargetEtcd,
)
from wherry.machine.up.prepare import own_host
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.rpc.cluster_pin import pin_file, read_pin


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRequest:
    """The flags of a restore.

    Attributes:
        name, address: By default this master's, and on an empty machine the saved one's.
        keep_credentials: The directory's keys, certificates, tokens and encryption keys stay.
        datastore: Where the objects go; by default to the etcd of this master or of the backup.
        recovery_file: Opens an encrypted archive; by default this master's store has the key.
        keep_nodes, lost_nodes: As for `restore_volumes`.
        rehearse: The result is a copy that runs beside the living cluster.
    """

    name: str = ""
    address: str = ""
    force: bool = False
    keep_credentials: bool = False
    datastore: Datastore | None = None
    etcd_objects: EtcdObjects | None = None
    recovery_file: Path | None = None
    keep_nodes: bool = False
    lost_nodes: tuple[str, ...] = ()
    rehearse: bool = False

    @property
    def keeps_objects(self) -> bool:
        return self.etcd_objects == "keep"


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedRestore:
    """A restore that is ready to be written.

    Attributes:
        cluster: The id of the source's cluster; with `keeps_objects`, of that in etcd.
        writes: The revocations, for the source's objects or for those that etcd keeps.
    """

    request: RestoreRequest
    directory: Path
    plan: StepBackPlan
    host: ClusterHost
    source: RestoreSource
    target: RestoredFiles
    cluster: str
    writes: Sequence[store_state.Write]


def prepare_restore(
    source: RestoreSource, directory: Path, request: RestoreRequest
) -> PreparedRestore:
    """Return the restore of `source` with its plan, which may have refusals.

    This master may still run: the plan is that for the moment at which it has stopped.

    Raises:
        ConfigError: the flags do not fit the source, or the etcd that it is to use does not answer.
    """
    now, own_keys = current_state.read_machine(directory)
    host = _choose_host(source, directory, request)
    if source.contents is None:
        target = _files_of_lone_master(directory, request, host)
        keys = own_keys
        result = now
    else:
        target, keys, result = _take_archive(source, directory, request, host, own_keys)
    state = source.state
    saved = store_state.summarize_state(state, [keys.encryption], source.header.cluster)

    readers = [keys.encryption, own_keys.encryption]
    running = lock.current_holder(directory)
    stops = running.address if running else ""
    old = ask_old_masters(directory, source.files, readers, force=request.force, without=stops)
    etcd = _inspect_target_etcd(directory, target, state, saved, readers, stops)
    in_etcd = etcd.store if etcd else None
    witnesses = _read_current_stores(source, directory, target, [in_etcd, *old.stores], readers)
    if source.is_own_store:  # it has more than the running member has applied
        witnesses.insert(0, replace(saved, source=str(directory / "store")))
    store = current_state.choose_current_store(witnesses, saved)
    gone = dict(now.retired)
    if store is None or store.is_same_cluster(saved):  # lone masters of one name have the same id
        gone |= retired_credentials.retired_credentials(source, directory)
    gone |= {key: name for each in witnesses for key, name in each.retired.items()}

    base = in_etcd if in_etcd and request.keeps_objects else saved
    statuses = statuses_to_keep(store, base)
    base = store_state.keep_statuses(state, base, statuses, keys.encryption)
    held = result.credentials
    edits = revocations.revocations(store, base, keeps_keys=now.credentials == held)
    listed = {key: name for key, name in {**base.retired, **gone}.items() if key not in held}
    kept = {**edits, **kept_addresses(store, base)}
    left, writes = store_state.edit_store(base, kept, listed, keys.encryption)
    # The owner's choice reverts nothing.
    if request.datastore is not None and now.flags is not None:
        now = replace(now, flags={**without_datastore(now.flags), **target.datastore.flags})
    others = [each.name for each in read_masters(directory).masters if each.name != host.name]
    newer = [
        each.source
        for each in old.stores
        if each.cluster == saved.cluster and each.revision > saved.revision
    ]
    around = RestoreEnvironment(
        majority=old.majority,
        lost_masters=others if source.is_own_store else (),
        newer_survivors=newer if source.is_own_store else (),
        other_authority=old.other_authority,
        etcd=etcd,
        etcd_objects=request.etcd_objects,
        key_file=str(own_keys.path or directory / ENCRYPTION_FILE),
        revoked=revocations.keys_to_report(edits, base),
        kept_statuses=list(statuses),
    )
    present = replace(now, store=store, retired=gone)
    return PreparedRestore(
        request=request,
        directory=directory,
        plan=plan_step_back(present, replace(result, store=left), around),
        host=host,
        source=source,
        target=target,
        cluster=base.cluster,
        writes=writes,
    )


def _choose_host(source: RestoreSource, directory: Path, request: RestoreRequest) -> ClusterHost:
    """Return the restored master's name and address: as given, as it has them, or as saved."""
    own = last_settings(directory)
    saved = source.contents
    if saved is None:
        name = own.name or name_in_store(directory / "store")
        if (name and request.name not in ("", name)) or (own.address and request.address):
            raise ConfigError(
                "only the restore of an archive changes a master's --name or --address"
            )
        return own_host(name or request.name, own.address or request.address or "127.0.0.1")
    address = next(filter(is_own_address, filter(None, [own.address])), saved.address)
    return parse_host(f"{request.name or own.name or saved.name}={request.address or address}")


def is_own_address(address: str) -> bool:
    """Tell whether an interface of this machine has `address`."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as attempt:
        try:
            attempt.bind((address, 0))
        except OSError:
            return False
    return True


def _files_of_lone_master(
    directory: Path, request: RestoreRequest, host: ClusterHost
) -> RestoredFiles:
    """Return what a source without keys and settings changes beside the store."""
    if request.datastore is not None or request.keeps_objects:
        raise ConfigError(
            "--datastore-endpoint and --etcd-objects keep need an archive of 'wherry backup'"
        )
    before = read_masters(directory)
    has_keys = (directory / "pki/ca.crt").exists()
    if has_keys and "master" not in last_settings(directory).role:
        raise ConfigError("this machine is only a node: run this on a master")
    return plan_lone_master(before, host, has_keys=has_keys)


def _take_archive(
    source: RestoreSource,
    directory: Path,
    request: RestoreRequest,
    host: ClusterHost,
    own_keys: EncryptionConfigFile,
) -> tuple[RestoredFiles, EncryptionConfigFile, ClusterState]:
    """Return an archive's files, the encryption keys in use afterwards, and the machine's state.

    The source's objects are encrypted anew if this machine keeps its keys.
    """
    contents = source.contents
    assert contents is not None  # noqa: S101  # for the type checker
    saved_keys = encryption.encryption_config_in_backup(contents, source.files)
    kept_keys = encryption.encryption_config_to_keep(
        own_keys,
        saved_keys,
        directory,
        keep_credentials=request.keep_credentials,
        keep_objects=request.keeps_objects,
    )
    target = _choose_files(contents, source.files, directory, request, host, kept_keys)
    # An installation keeps the flags that the backup lacks.
    installed = without_datastore(current_state.read_installed_flags(directory))
    flags = overlay_flags(installed, target.flags)
    if kept_keys is None and saved_keys.path is None and encryption.config_path(flags):
        kept_keys = own_keys  # `config.yaml` goes on naming the file
    keys = kept_keys or saved_keys
    if kept_keys:
        state = source.state
        kvs = store_state.live_keys(state)
        store_state.apply_writes(
            state, encryption.reencrypt(kvs, saved_keys.encryption, keys.encryption)
        )
    result = ClusterState(
        flags=flags,
        credentials=retired_credentials.fingerprints_in(target.files),
        static_tokens=current_state.parse_static_tokens(target.files.get(TOKENS, b"")),
        encryption=keys.entries,
    )
    return target, keys, result


def _choose_files(
    contents: BackupContents,
    saved: Mapping[str, bytes],
    directory: Path,
    request: RestoreRequest,
    host: ClusterHost,
    keys: EncryptionConfigFile | None,
) -> RestoredFiles:
    files = dict(saved)
    if keys and keys.path:
        files.pop(contents.named.get(str(encryption.config_path(contents.flags)), ""), None)
        if keys.path.is_relative_to(directory):
            files[str(keys.path.relative_to(directory))] = keys.path.read_bytes()
    outside = {
        name: data
        for name, data in saved.items()
        if name in files and is_outside_data_directory(contents, name)
    }
    if request.keep_credentials:
        files = retired_credentials.with_current_credentials(files, directory)
    datastore = request.datastore
    if datastore is None:
        datastore = read_masters(directory).datastore or None
    return plan_restored_files(
        contents,
        files,
        host,
        directory,
        in_place=all(
            file_has_content(Path("/", *PurePath(n).parts[1:]), d) for n, d in outside.items()
        ),
        old=old_masters(directory, saved),
        kept=KeptFromPresent(datastore, keys.flags if keys else {}, masters=request.keeps_objects),
    )


def file_has_content(path: Path, data: bytes) -> bool:
    """Tell whether the file `path` has exactly this content."""
    try:
        return path.is_file() and path.stat().st_size == len(data) and path.read_bytes() == data
    except OSError:
        return False


def _inspect_target_etcd(
    directory: Path,
    target: RestoredFiles,
    state: MvccState,
    saved: StoreState,
    readers: Sequence[EncryptionPolicy],
    stops: str,
) -> TargetEtcd | None:
    if not target.datastore:
        return None
    own = read_pin(pin_file(directory / "store.sock"))
    port = target.ports["secure"]
    with with_saved_files(target.datastore, directory, target.files) as datastore:
        return asyncio.run(
            inspect_etcd(datastore, state, saved, readers, own=own, port=port, without=stops)
        )


def _read_current_stores(
    source: RestoreSource,
    directory: Path,
    target: RestoredFiles,
    remote: Sequence[StoreState | None],
    readers: Sequence[EncryptionPolicy],
) -> list[StoreState]:
    """Return each store that may know the present: this master's first, then the `remote` ones.

    Without this master's, the etcd that the backup names and copies of the store are read too.
    """
    own_etcd = read_masters(directory).datastore
    is_target = bool(own_etcd) and own_etcd == target.datastore
    own = None if is_target else current_state.read_objects(directory, readers)
    found = [own, *remote]
    if own is None:
        found.insert(
            0, current_state.read_member(directory / "store", readers) if own_etcd else None
        )
        found.append(current_state.read_newest_store_copy(directory / "store", readers))
    saved = source.contents
    saved_etcd = Datastore.from_flags(saved.flags) if saved else None
    if saved and saved_etcd and own is None and not own_etcd and not target.datastore:
        files = {path: source.files.get(name, b"") for path, name in saved.named.items()}
        with with_saved_files(saved_etcd, directory, files) as datastore:
            found.append(current_state.read_etcd(datastore, readers))
    return [each for each in found if each is not None]
