"""Finds add-ons by their folders, and writes their manifests (ADR 111).

    wherry/addons/NAME/manifests/*.yaml   applied while the add-on is on, definitions included
    wherry/addons/NAME/image              optional: the public image for which `$image` stands
    wherry/addons/NAME/ports              optional: the TCP ports of its process (`ports.py`)
    wherry/addons/NAME/master.py          optional: `lead` runs on one master (`addon_process.py`)

`wherry.addons` is a namespace package, so a folder may come from any entry of `sys.path`. No module
of an add-on is imported here. The add-on `alerts` has the same files in `wherry/alerts`: it builds
on `wherry.explain`, which imports other add-ons.
"""

import json
import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.api.objects.images import IMAGE_REFERENCE
from wherry.client.clock import SystemClock
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.masters.address_files import write_if_changed
from wherry.machine.pki_layout import addon_identity, addon_user
from wherry.machine.ports import ListenPort, parse_ports
from wherry.machine.process_plan import Addon, MachineConfig
from wherry.machine.settings.flag_merging import Values, as_list, without_names
from wherry.pki.certificates import issue
from wherry.pki.request import certificate_matches_key
from wherry.pki.subject import KeyPair, Subject
from wherry.system.text_decoding import read_text, read_yaml_source

log = logging.getLogger(__name__)
_NAME: Final = re.compile(r"[a-z][a-z0-9]*")
"""A valid name of an add-on, which must fit into the names of modules, files and API objects."""
_BACKUP: Final = "backup"
_OTHER_PACKAGES: Final = {"alerts": "wherry.alerts"}
_ON: Final = "# `wherry up --enable {name}` writes this file at each start.\n"
_ON_BEFORE: Final = "# `wherry up --{name}` writes this file at each start.\n"
"""The first line in releases that had only `--ingress`."""
_OFF: Final = """\
# `wherry up` runs without --enable {name}. This empty List has the add-on's objects deleted.
{{apiVersion: v1, kind: List, items: []}}
"""
_PROCESS_RIGHTS: Final = """\
# The add-on's process may hold its Lease and record Events.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "$user", namespace: kube-system}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [$lease], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "$user", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "$user"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: "$user"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "$user:events"}
rules: [{apiGroups: [""], resources: [events], verbs: [create, patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "$user:events"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "$user:events"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: "$user"}]
"""  # noqa: E501


def installed_addons() -> dict[str, Path]:
    """Return each installed add-on's folder, by the add-on's name.

    If two folders have the same name, the one that Python would import wins.
    """
    found = {name: path for name in _OTHER_PACKAGES for path in _addon_folders(package_of(name))}
    for root in _addon_folders("wherry.addons"):
        for manifests in root.glob("*/manifests"):
            if _NAME.fullmatch(manifests.parent.name):
                found.setdefault(manifests.parent.name, manifests.parent)
    return dict(sorted(found.items()))


def package_of(name: str) -> str:
    """Return the name of the Python package that holds the add-on `name`."""
    return _OTHER_PACKAGES.get(name, f"wherry.addons.{name}")


def _addon_folders(package: str) -> list[Path]:
    spec = find_spec(package)
    return [Path(each) for each in (spec.submodule_search_locations if spec else None) or ()]


def addons_with_process() -> list[str]:
    """Return the names of the installed add-ons that have a process on the masters."""
    return [name for name, folder in installed_addons().items() if _has_process(folder)]


def _has_process(folder: Path) -> bool:
    return (folder / "master.py").exists()


def _read_ports(folder: Path) -> tuple[ListenPort, ...]:
    file = folder / "ports"
    try:
        return parse_ports(read_text(file) if file.exists() else "", addon_identity(folder.name))
    except ValueError as error:
        raise ConfigError(f"{file}: {error}") from error


def parse_names(given: Iterable[str]) -> tuple[str, ...]:
    """Parse all values of `--enable`; one value may hold several, with commas between them.

    Raises:
        ConfigError: an add-on is unknown; names those that are installed.
    """
    names = {name.strip() for value in given for name in value.split(",")} - {""}
    if unknown := names - installed_addons().keys():
        known = ", ".join(installed_addons())
        raise ConfigError(f"there is no add-on {min(unknown)!r}; the add-ons are: {known}")
    return tuple(sorted(names))


def find_addons(names: Iterable[str], images: Mapping[str, str] | None = None) -> tuple[Addon, ...]:
    """Return the installed add-ons among `names`; `images` replaces default images, by name."""
    return tuple(
        Addon(
            name,
            folder,
            (images or {}).get(name) or default_image(name),
            _has_process(folder),
            _read_ports(folder),
        )
        for name, folder in installed_addons().items()
        if name in names
    )


def image_warnings(machine: MachineConfig) -> list[str]:
    """Return a message for each add-on whose image is invalid."""
    return [
        f"--{each.name}-image {each.image!r} is not the name of an image, so its pods cannot "
        f"start; write it like {default_image(each.name)}"
        for each in machine.addons
        if not IMAGE_REFERENCE.fullmatch(each.image)
    ]


def default_image(name: str) -> str:
    """Return the image named in an add-on's `image` file, or else `localhost/wherry/NAME:VERSION`.

    No public registry can serve the latter name.
    """
    if name in (found := installed_addons()) and (found[name] / "image").exists():
        return read_text(found[name] / "image").strip()
    return f"localhost/wherry/{name}:{version('wherry')}"


def joined_manifest(addon: Addon) -> str:
    """Return all manifest files of an add-on joined into one YAML text, sorted by file name.

    Raises:
        ConfigError: a file cannot be read, or is empty.
    """
    parts = [_read_manifest(path) for path in sorted((addon.folder / "manifests").glob("*.yaml"))]
    if addon.has_process:
        rights = _PROCESS_RIGHTS.replace("$user", addon_user(addon.name))
        parts.append(rights.replace("$lease", addon_identity(addon.name)))
    text = re.sub(r"\$image\b", lambda _: json.dumps(addon.image), "---\n".join(parts))
    return _ON.format(name=addon.name) + text


def _read_manifest(path: Path) -> str:
    """Read one of an add-on's manifest files; raise ConfigError if it is empty.

    Joined with the other files, an empty one would cause its objects to be pruned.
    """
    text = read_yaml_source(path)
    if all(line.partition("#")[0].strip() in ("", "---") for line in text.splitlines()):
        raise ConfigError(f"{path} is empty: restore it, or remove it to have its objects deleted")
    return text.rstrip("\n") + "\n"


def write_manifests(directory: Path, enabled: Sequence[Addon]) -> None:
    """Write `wherry-NAME.yaml` for each add-on; empty those of add-ons that are no longer enabled.

    The objects of a file that is removed would stay, so such a file lists no objects instead. Its
    first line tells it from a file of the user's that happens to have such a name.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for addon in enabled:
        write_if_changed(directory / f"wherry-{addon.name}.yaml", joined_manifest(addon).encode())
    for path in directory.glob("wherry-*.yaml"):
        name = path.stem.removeprefix("wherry-")
        if all(addon.name != name for addon in enabled) and _is_generated(path, name):
            write_if_changed(path, _OFF.format(name=name).encode())


def keep_backups(flags: Values, given: Values, directory: Path) -> Values:
    """Return a machine's `flags` with the add-on `backup` still on, unless the owner ends it.

    An owner may miss the end of backups until one is needed. So if the last start in the data
    `directory` had the add-on, only `--disable backup` or an empty `--enable` among the `given`
    flags removes it.
    """
    enabled = as_list(flags.get("enable"))
    if _BACKUP in as_list(given.get("disable")) or _BACKUP in as_list(flags.get("disable")):
        if _BACKUP in as_list(given.get("enable")) and _BACKUP in as_list(given.get("disable")):
            raise ConfigError(f"--enable and --disable both name {_BACKUP}")
        return without_names(without_names(flags, "disable", [_BACKUP]), "enable", [_BACKUP])
    is_master = "master" in (as_list(flags.get("role")) or ["master"])
    if _BACKUP in enabled or "" in as_list(given.get("enable")) or not is_master:
        return flags
    if not _is_generated(directory / "manifests" / f"wherry-{_BACKUP}.yaml", _BACKUP):
        return flags
    log.warning("the add-on backup stays on, as at the last start; --disable backup ends it")
    return {**flags, "enable": [*enabled, _BACKUP]}


def _is_generated(path: Path, name: str) -> bool:
    """Tell whether `path` is the manifest that was written for an enabled add-on."""
    try:
        text = path.read_text(errors="replace")
    except OSError:
        return False  # the controller manager reports a file that cannot be read
    return text.startswith((_ON.format(name=name), _ON_BEFORE.format(name=name)))


def ensure_addon_certificates(machine: MachineConfig) -> None:
    """Issue missing client certificates for add-on processes, if the CA key is on this master.

    Raises:
        ConfigError: the certificates were made elsewhere, before the add-on was installed.
    """
    pairs = KeyPairFiles(machine.pki_directory)
    for addon in (each for each in machine.addons if each.has_process):
        name = addon_identity(addon.name)
        if pairs.read(name):
            continue
        ca = KeyPair(pairs.read("ca"), pairs.read("ca", "key"))
        missing = (
            f"--enable {addon.name}: {pairs.path(name, 'crt')} is missing; run 'wherry init' again "
            "where the certificates were made, and copy the new files here"
        )
        if ca.key and certificate_matches_key(ca.certificate, ca.key):
            subject = Subject(addon_user(addon.name))
            pairs.replace(name, issue(ca, subject, now_s=SystemClock().now()))
        elif (
            addon.name == "ingress"
        ):  # had no process in earlier releases, whose masters must start
            log.warning("%s", missing)
        else:
            raise ConfigError(missing)
