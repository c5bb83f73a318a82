"""Volumes, bind mounts, secrets and configs of a Compose service. Pure.

Compose runs on one machine, so a bind mount may be a configuration, a place for data, or a part
of the operating system. The path and what lies there decide; the first row that fits counts:

    Docker's socket                                     refused
    any path with --node, or those of --node-path       that node's path
    /dev, /var/log and such; a file outside the project the path of the pod's node
    a missing file of the project                       refused
    a file of the project, or a read-only folder        a ConfigMap
    any other folder                                    a claim, filled once from the project

A ConfigMap's or Secret's name contains a hash of its content. A changed file therefore replaces
the pods, and a rollback finds the earlier content.
"""

import base64
import re
import shlex
from collections.abc import Mapping
from pathlib import PurePosixPath
from typing import Final

from wherry.api import Object
from wherry.stack.model import (
    File,
    Folder,
    Keys,
    Local,
    Missing,
    Outside,
    Project,
    Stack,
    Unusable,
    present,
)
from wherry.stack.names import digest, hashed_name, object_name

COPY_IMAGE: Final = "busybox"
_COPY: Final = (
    "ls -A /to | grep -qvx lost+found || { cp -RL /from/..data/. /to && chmod -R a+rwX /to; }"
)
"""The script that fills an empty claim. The service's user is unknown, so every user may write."""
_SOCKETS: Final = ("docker.sock", "podman.sock", "docker_engine")
_SYSTEM: Final = re.compile(
    r"/(etc|var)?|/etc/(localtime|machine-id|os-release|passwd|group|hostname|hosts|ssl/certs)"
    r"|/(dev|proc|sys|run|boot|lib|var/(run|log)|tmp/\.X11-unix)(/.*)?"
    r"|/usr/(src|lib|share/(zoneinfo|ca-certificates|fonts))(/.*)?"
)
_FILE_NAME: Final = re.compile(
    r".*\.(ya?ml|json|toml|ini|conf|cfg|cnf|config|env|xml|properties|txt|sh|js|py|php|sql"
    r"|html|pem|crt|key|db|sqlite3?|log|sock)|.*/[A-Z][a-z]+file"
)
_UNITS: Final = {"": 1, "k": 2**10, "m": 2**20, "g": 2**30}
_NO_DOCKER: Final = "remove the mount, or the service if it only manages containers"
_UPLOAD: Final = "is not in the project's folder; --upload PATH allows reading it"


def is_of_system(path: str) -> bool:
    """Tell whether a path belongs to the operating system, so that every node has its own."""
    return _SYSTEM.fullmatch(path) is not None


def volume_claims(project: Project) -> dict[str, str]:
    """Return the PersistentVolumeClaim name for each key of the Compose file's `volumes`.

    In the stack `blog`, Docker calls the volume of the key `db` `blog_db`. Another key with
    `name: blog_db` is the same volume, so both are the claim `db`. Earlier releases called the
    second one `blog-db`; such a claim stays in use if it exists.
    """
    prefix = f"{project.name}_"
    volumes = project.model.get("volumes", {})
    given = {key: volume.get("name", prefix + key) for key, volume in volumes.items()}
    long = {key: object_name(key if it == prefix + key else it) for key, it in given.items()}
    claims = {}
    for key, name in given.items():
        short = object_name(name.removeprefix(prefix))
        taken = any(long[other] == short and given[other] != name for other in given)
        keep = taken or volumes[key].get("external") or long[key] in project.claims
        claims[key] = long[key] if keep else short
    return claims


class Mounts:
    """Translates a Compose service's mounts to pod volumes, and adds their objects to the stack.

    Attributes:
        claims: The names of the mounted PersistentVolumeClaims that the stack creates.
        filled: Those claims that the service writes to, or fills with files of the project.
        unfilled: For each read-only claim, the refusal to show if no service writes to it.
        writes: The pod writes to storage that outlives it.
        pinned: The pod needs the node of `--node`.
    """

    def __init__(self, project: Project, top: Keys, stack: Stack, *, single: bool) -> None:
        self.volumes: dict[str, Object] = {}
        self.mounts: dict[str, Object] = {}
        self.init_containers: dict[str, Object] = {}
        self.claims: set[str] = set()
        self.filled: set[str] = set()
        self.unfilled: dict[str, str] = {}
        self.writes = self.pinned = False
        self._project, self._top, self._stack, self._single = project, top, stack, single

    def read(self, service: Keys, name: str) -> None:
        """Translate a Compose service's volumes, tmpfs, shm_size, devices, secrets and configs."""
        for entry in service.items("volumes"):
            match entry.take("type"):
                case "bind":
                    entry.child("bind").take("create_host_path")
                    self._bind(entry, entry.take("source"))
                case "volume":
                    self._volume(entry, name)
                case "tmpfs":
                    self._memory(entry.take("target"), entry.child("tmpfs").take("size"))
                case other:
                    entry.refuse("type", f"{other} is not supported")
        for text in service.take("tmpfs", ()):
            self._tmpfs(service, text)
        if size_bytes := service.take("shm_size"):
            self._memory("/dev/shm", size_bytes)  # noqa: S108
        for device in service.items("devices"):
            self._device(device, service)
        for entry in service.items("secrets"):
            self._granted(entry, "secrets", "Secret", "/run/secrets")
        for entry in service.items("configs"):
            self._granted(entry, "configs", "ConfigMap", "/")

    def _device(self, device: Keys, service: Keys) -> None:
        if not service.values.get("privileged"):
            device.refuse("", "a pod can open a node's device only with `privileged: true`")
        device.take("permissions")
        self._host_path(device, device.take("source"))

    def _add(self, source: Object) -> str:
        name = f"v-{digest(source)}"
        self.volumes[name] = {"name": name, **source}
        return name

    def _mount(self, target: str, source: Object, sub_path: str = "", *, read_only: bool) -> None:
        self.mounts[target] = present(
            name=self._add(source), mountPath=target, subPath=sub_path, readOnly=read_only or None
        )

    def _store(self, entry: Keys, source: Object, sub_path: str = "") -> None:
        read_only = bool(entry.take("read_only"))
        self.writes |= not read_only
        self._mount(entry.take("target"), source, sub_path, read_only=read_only)

    def _memory(self, target: str, size_bytes: str | int | None) -> None:
        name = f"v-{digest(target)}"
        limit = str(size_bytes) if size_bytes else None
        self.volumes[name] = {"name": name, "emptyDir": present(medium="Memory", sizeLimit=limit)}
        self.mounts[target] = {"name": name, "mountPath": target}

    def _tmpfs(self, service: Keys, text: str) -> None:
        target, _, options = text.partition(":")
        size = re.search(r"\bsize=(\d+)([kmg]?)b?(,|$)", options.lower())
        self._memory(target, int(size[1]) * _UNITS[size[2]] if size else None)
        others = [option for option in options.split(",") if option not in ("", "rw")]
        if others := [option for option in others if not (size and option.startswith("size="))]:
            service.note("tmpfs", f"{','.join(others)} of {target} has no effect")

    def _claim(self, entry: Keys, name: str, remedy: str) -> Object:
        self.claims.add(name)
        if entry.take("read_only"):
            self.unfilled[name] = (
                f"{entry.path}: {entry.take('target')} would stay empty, because it is a new "
                f"PVC that no service can write to; {remedy}"
            )
        else:
            self.filled.add(name)
        requests = {"storage": self._project.volume_size}
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": requests}}
        self._stack.add("v1", "PersistentVolumeClaim", name, spec=spec)
        return {"persistentVolumeClaim": {"claimName": name}}

    def _volume(self, entry: Keys, service: str) -> None:
        source, target = entry.take("source"), entry.take("target")
        entry.child("volume").take("nocopy")
        sub_path = entry.child("volume").take("subpath", "")
        if not source and not self._single:
            name = f"v-{digest(target)}"
            self.volumes[name] = {"name": name, "emptyDir": {}}
            self.mounts[target] = {"name": name, "mountPath": target}
            entry.note("", f"{target} is a folder of each pod, and is deleted with it")
            return
        if not source:
            name = hashed_name(f"{service}{target}", [service, target])
            entry.note("", f"{target} is the PVC {name}")
            self._store(entry, self._claim(entry, name, "remove the mount"))
            return
        volume = self._top.child("volumes").child(source)
        given, options = volume.take("name", source), volume.take("driver_opts", {})
        name = volume_claims(self._project)[source]
        flags = dict(flag.partition("=")[::2] for flag in options.get("o", "").split(","))
        if volume.take("external"):
            self._stack.external.add(("PersistentVolumeClaim", name))
            entry.note("", f"{source} is the existing PVC {name}")
            self._store(entry, {"persistentVolumeClaim": {"claimName": name}}, sub_path)
        elif volume.take("driver", "local") != "local":
            volume.refuse("driver", "create a PVC of that storage, and set `external: true`")
        elif not options:
            entry.note("", f"{source} is the PVC {name}")
            remedy = (
                f"create and fill the PVC {name}, and set `external: true` and `name: {name}`. "
                f"`{self._import(name, 'FOLDER')} --create` creates and fills it"
            )
            self._store(entry, self._claim(entry, name, remedy), sub_path)
            self._stack.earlier.setdefault(name, set()).add(object_name(given))
        elif "bind" in flags and "device" in options:
            self._host_path(entry, str(PurePosixPath(options["device"], sub_path)))
        elif options.get("type") in ("nfs", "nfs4") and "device" in options:
            server, _, path = options["device"].rpartition(":")
            server = flags.pop("addr", server)
            if others := sorted(flags.keys() - {"", "rw", "ro"}):
                volume.note("driver_opts", f"{','.join(others)} has no effect")
            entry.note("", f"{source} is the NFS export {server}:{path}")
            share = {"server": server, "path": path, "readOnly": "ro" in flags}
            self._store(entry, {"nfs": share}, sub_path)
        else:
            volume.refuse("driver_opts", "only NFS and `o: bind` are supported")

    def _host_path(self, entry: Keys, path: str, kind: str = "") -> None:
        if PurePosixPath(path).name in _SOCKETS:
            entry.refuse(
                "", f"{path} is Docker's socket, and nodes run no Docker daemon; {_NO_DOCKER}"
            )
        node = self._project.node if self._project.of_node(path) else ""
        self.pinned |= bool(node)
        how = "read" if entry.take("read_only") else "read and write"
        where = f"the node {node}" if node else "its node"
        must = ", where the file must exist" if kind == "File" else ""
        entry.note("", f"the container can {how} {path} of {where}{must}")
        self._store(entry, {"hostPath": present(path=path, type=kind)})

    def _bind(self, entry: Keys, path: str) -> None:
        project = self._project
        local = project.local.get(path, Outside())
        if path == "/etc/timezone":  # Debian 13 and others have no such file
            entry.take("target")
            entry.take("read_only")
            entry.note("", "/etc/timezone is left out; set the variable TZ")
        elif PurePosixPath(path).name in _SOCKETS or self._of_system(path):
            self._host_path(entry, path)
        elif isinstance(local, Outside) and _FILE_NAME.fullmatch(path):
            self._host_path(entry, path, "Socket" if path.endswith(".sock") else "File")
        elif project.of_node(path):
            self._host_path(entry, path)
        elif isinstance(local, Unusable):
            entry.refuse("", f"{project.shown(path)} {local.reason}; {self._from_node(path)}")
        elif isinstance(local, Missing) and _FILE_NAME.fullmatch(path):
            entry.refuse("", f"the file {project.shown(path)} does not exist; create it")
        elif isinstance(local, File) or (_files(local) and not self._shared_root(path)):
            self._copy(entry, path, local)
        else:
            self._folder(entry, path)

    def _from_node(self, path: str) -> str:
        flags = f"--node NODE --node-path {shlex.quote(self._project.shown(path))}"
        return f"`{flags}` mounts {path} of a node"

    def _import(self, claim: str, folder: str) -> str:
        return f"wherry volume import -n {self._project.name} {claim} {shlex.quote(folder)}"

    def _outside(self, path: str) -> bool:
        return isinstance(self._project.local.get(path, Outside()), Outside)

    def _of_system(self, path: str) -> bool:
        return self._outside(path) and is_of_system(path)

    def _shared_root(self, path: str) -> str:
        """Return the outermost bind-mounted data folder that contains `path`, or "".

        With `./data` and `./data/db`, both services must see the same files, so there is one claim.
        A read-only folder with local files is a configuration, and holds no data.
        """
        binds = [
            mount
            for service in self._project.model["services"].values()
            for mount in service.get("volumes", ())
            if mount["type"] == "bind" and PurePosixPath(path).is_relative_to(mount["source"])
        ]
        roots: list[str] = [
            source
            for mount in binds
            if self._outside(source := mount["source"]) == self._outside(path)
            and not self._of_system(source)
            and not self._project.of_node(source)
            and not (mount.get("read_only") and _files(self._project.local.get(source, Outside())))
        ]
        return min(roots, key=len, default="")

    def _copy(self, entry: Keys, path: str, local: Local) -> None:
        name = PurePosixPath(path).name
        files = {"file": local} if isinstance(local, File) else _files(local)
        source = self._upload("ConfigMap", name, files)
        what = _size(files) if isinstance(local, File) else _listing(files)
        how = "" if entry.take("read_only") else "; the container cannot change it"
        entry.note("", f"uploads {self._project.shown(path)} ({what}) to a ConfigMap{how}")
        sub_path = "file" if isinstance(local, File) else ""
        self._mount(entry.take("target"), source, sub_path, read_only=True)

    def _folder(self, entry: Keys, path: str) -> None:
        """Turn the bind mount of a folder into a PersistentVolumeClaim, and mount that.

        The claim's name does not depend on where the project's folder is.
        """
        root = self._shared_root(path) or path
        shown, local = self._project.shown(root), self._project.local.get(root, Outside())
        name = self._folder_claim(root)
        remedy = (
            f"remove the mount, or {self._from_node(path)}. Or copy the folder with "
            f"`{self._import('CLAIM', shown)} --create`, and mount that PVC as a volume with "
            "`external: true`"
        )
        claim = self._claim(entry, name, remedy)
        around = [path, *map(str, PurePosixPath(path).parents)]
        self._stack.earlier.setdefault(name, set()).update(map(self._folder_claim, around))
        inner = "" if path == root else str(PurePosixPath(path).relative_to(root))
        text = f"{self._project.shown(path)} is {(f'{inner} in ' if inner else '')}the PVC {name}"
        if files := _files(local):
            source = self._upload("ConfigMap", PurePosixPath(root).name, files)
            self.filled.add(name)
            self.init_containers[name] = {
                "name": f"fill-{name}",
                "image": COPY_IMAGE,
                "imagePullPolicy": "IfNotPresent",
                "command": ["sh", "-c", _COPY],
                "volumeMounts": [
                    {"name": self._add(source), "mountPath": "/from"},
                    {"name": self._add(claim), "mountPath": "/to"},
                ],
            }
            text += (
                f"; uploads {shown} ({_listing(files)}) to fill it once."
                " With :ro, each deploy would update the files"
            )
        else:
            text += ", which starts empty"
            if isinstance(local, Outside | Unusable):
                text += f"; `{self._import(name, shown)} --replace` copies existing files in"
        entry.note("", text)
        self._store(entry, claim, inner)

    def _folder_claim(self, path: str) -> str:
        shown = self._project.shown(path)
        return hashed_name("-".join(PurePosixPath(shown).parts[-2:]), shown)

    def _granted(self, entry: Keys, section: str, kind: str, folder: str) -> None:
        """Mount a Compose secret or config as one file, from a Secret or ConfigMap (`kind`)."""
        name = entry.take("source")
        definition = self._top.child(section).child(name)
        target = str(PurePosixPath(folder, entry.take("target", name)))
        mode = entry.take("mode", 0o444)
        mode = int(mode, 8) if isinstance(mode, str) else mode
        if not mode & 0o004 and (entry.values.get("uid", "0"), entry.values.get("gid", "0")) != (
            "0",
            "0",
        ):
            entry.note(
                "mode", "root owns the file, so it is readable by all users of the container"
            )
            mode |= 0o444
        given = definition.take("name", name)
        if definition.take("external"):
            self._stack.external.add((kind, object_name(given)))
            entry.note("", f"{name} is the key {given} of the existing {kind} {object_name(given)}")
            items = [{"key": given, "path": "file", "mode": mode}]
            source = _source(kind, object_name(given), items)
        else:
            source = self._upload(kind, name, {"file": self._content(definition, kind)}, mode)
        self._mount(target, source, "file", read_only=True)

    def _content(self, definition: Keys, kind: str) -> File:
        if path := definition.take("file"):
            shown = self._project.shown(path)
            match self._project.local.get(path, Outside()):
                case File() as file:
                    definition.note("file", f"uploads {shown} ({_size({'': file})}) to a {kind}")
                    return file
                case Outside():
                    definition.refuse("file", f"{shown} {_UPLOAD}")
                case Unusable(reason):
                    definition.refuse("file", f"{shown} {reason}")
                case _:
                    definition.refuse("file", f"the file {shown} does not exist")
        elif variable := definition.take("environment"):
            if variable not in self._project.variables:
                definition.refuse("environment", f"the variable {variable} is not set")
            definition.note("environment", f"uploads the variable {variable} to a {kind}")
            return File(self._project.variables.get(variable, "").encode(errors="surrogateescape"))
        return File(definition.take("content", "").encode())

    def _upload(self, kind: str, name: str, files: Mapping[str, File], mode: int = 0) -> Object:
        """Add a ConfigMap or Secret with `files` to the stack; return its volume source."""
        content: dict[str, dict[str, str]] = {}
        items = []
        for index, (path, file) in enumerate(sorted(files.items())):
            key = re.sub(r"[^-\w.]", "_", path, flags=re.ASCII)[-200:]
            key = key if key == path else f"{index}-{key}"
            text = _text(file.data) if kind == "ConfigMap" else None
            field = "binaryData" if kind == "ConfigMap" and text is None else "data"
            value = base64.b64encode(file.data).decode() if text is None else text
            content.setdefault(field, {})[key] = value
            usual = 0o755 if file.executable else 0o644
            items.append({"key": key, "path": path, "mode": mode or usual})
        name = hashed_name(name, content)
        self._stack.add("v1", kind, name, immutable=True, **content)
        return _source(kind, name, items)


def _source(kind: str, name: str, items: list[Object]) -> Object:
    if kind == "Secret":
        return {"secret": {"secretName": name, "items": items}}
    return {"configMap": {"name": name, "items": items}}


def _files(local: Local) -> Mapping[str, File]:
    return local.files if isinstance(local, Folder) else {}


def _text(data: bytes) -> str | None:
    try:
        return None if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return None


def _size(files: Mapping[str, File]) -> str:
    return f"{sum(len(file.data) for file in files.values())} bytes"


def _listing(files: Mapping[str, File]) -> str:
    return f"{_size(files)}: {', '.join(sorted(files))}"
