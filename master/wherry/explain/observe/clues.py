"""Finds the field of a pod that explains an error in its output. Pure.

The system's error texts are the same in every language, so a clue needs both: such a text, and a
field that causes it. A clue quotes only the manifest and names, never the output.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

import msgspec

from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError
from wherry.api.objects import Service
from wherry.explain.observe.variables import variables
from wherry.explain.pods.manifest import Manifest, Mount
from wherry.explain.reader import CachedReader
from wherry.explain.references import references

_PATH: Final = re.compile(r"(?<![\w/:.])(/[\w.@+-]+(?:/[\w.@+-]+)*)")
_VARIABLE: Final = re.compile(r"\b[A-Z][A-Z0-9]*(?:_[A-Z0-9]+)+\b")
_LACKING: Final = re.compile(
    r"not set|unset|not defined|undefined|missing|required|must be|KeyError|not specified|unbound|empty",
    re.IGNORECASE,
)
_REFUSED_ACCOUNT: Final = re.compile(
    r'system:serviceaccount:([\w.-]+):([\w.-]+)\\*" cannot (\w+) resource \\*"([\w./-]+)\\*" in API '
    r'group \\*"([\w.-]*)\\*"( at the cluster scope)?'
)


@dataclass(frozen=True, slots=True)
class Clue:
    """A finding on which setting of a pod explains an error in its log, with the remedy."""

    text: str
    helps: str


@dataclass(frozen=True, slots=True)
class _Case:
    line: str
    manifest: Manifest
    namespace: str
    reader: CachedReader

    @property
    def mount(self) -> Mount | None:
        """Return the volume mount that contains a file path in the log line, or None."""
        found = (self.manifest.mount_at(path) for path in reversed(_PATH.findall(self.line)))
        return next(filter(None, found), None)


def find_clue(
    lines: Sequence[str], manifest: Manifest, namespace: str, reader: CachedReader
) -> Clue | None:
    """Return a clue for the last log line whose error the pod's spec explains, or None."""
    for line in reversed(lines):
        for pattern, find in _FINDERS:
            if re.search(pattern, line):
                with suppress(ForbiddenError):
                    for clue in find(_Case(line, manifest, namespace, reader)):
                        return clue
    return None


def odd_variable(manifest: Manifest, namespace: str, reader: CachedReader) -> Clue | None:
    """Return a clue for an environment variable with a likely wrong value, or None.

    It finds a `$VAR` that is not expanded, and a Secret's value that ends with a line feed.
    """
    env = variables(manifest, namespace, reader)
    own = [each["name"] for each in manifest.container.get("env", ())]
    for index, each in enumerate(manifest.container.get("env", ())):
        for found in re.finditer(r"(?<!\$)\$(\(|\{|)(\w+)", each.get("value", "")):
            later = found[2] in own[index:] and found[2] not in own[:index]
            if found[2] in env.names and (later or found[1] != "(") and "\n" not in each["value"]:
                return Clue(
                    f"{found[2]} is not replaced by its value in the variable {each['name']}",
                    f"write $({found[2]}), and define {found[2]} before {each['name']} in env",
                )
    return next(_secret_line_feed(_Case("", manifest, namespace, reader)), None)


def _read_only(case: _Case) -> Iterator[Clue]:
    mount = case.mount
    if mount is not None and mount.projected:
        yield Clue(
            f"it writes into {mount.path}, and a {mount.type} volume is always read-only",
            f"mount an emptyDir at {mount.path}, and let an init container copy the files into it",
        )
    elif mount is not None and (mount.mount.get("readOnly") or mount.source.get("readOnly")):
        yield Clue(f"volume {mount.name} is mounted read-only", "remove readOnly from that mount")
    elif case.manifest.security("readOnlyRootFilesystem"):
        yield Clue(
            "it writes outside of its volumes, and securityContext.readOnlyRootFilesystem is true",
            "mount an emptyDir where it writes, or remove readOnlyRootFilesystem",
        )


def _denied(case: _Case) -> Iterator[Clue]:
    mount, user = case.mount, case.manifest.security("runAsUser")
    who = f"it runs as user {user} (runAsUser)" if user else "it may run as another user than root"
    if mount is not None and mount.projected:
        mode = mount.source.get("defaultMode", 0o644)
        yield Clue(
            f"the files of volume {mount.name} belong to root and have mode {mode:04o}",
            f"set {mount.type}.defaultMode of that volume to 0755 to run a file, or 0444 to read it",
        )
    elif mount is not None and (mount.type == "hostPath" or case.manifest.security("fsGroup")):
        yield Clue(
            f"{who}, and the files of volume {mount.name} belong to another",
            f"chown {mount.path} in an init container, or set runAsUser to the files' owner",
        )
    elif mount is not None:
        yield Clue(
            f"{who}, and no fsGroup opens volume {mount.name} to it",
            "set securityContext.fsGroup of the pod, or chown the volume in an init container",
        )
    elif re.search(r"bind|listen", case.line, re.IGNORECASE):
        yield Clue(
            f"{who}, and ports below 1024 are root's",
            "let it listen on a higher port and set targetPort, or set "
            "net.ipv4.ip_unprivileged_port_start to 0 in securityContext.sysctls",
        )
    elif user:
        helps = "mount an emptyDir where it writes, or set runAsUser to the image's own user"
        yield Clue(f"{who}, who does not own the image's files", helps)


def _not_permitted(case: _Case) -> Iterator[Clue]:
    capabilities = case.manifest.container.get("securityContext", {}).get("capabilities", {})
    why = "it may lack a capability"
    if dropped := capabilities.get("drop"):
        why = f"securityContext.capabilities.drop has {', '.join(dropped)}"
    elif user := case.manifest.security("runAsUser"):
        why = f"it runs as user {user} (runAsUser), who has no capabilities"
    yield Clue(why, "add what it needs to securityContext.capabilities.add, and run it as root")


def _no_file(case: _Case) -> Iterator[Clue]:
    there = {
        each.path if each.mount.get("subPath") == name else f"{each.path}/{name}"
        for each in case.manifest.mounts
        for name in _files(each, case)
    }
    if there.intersection(_PATH.findall(case.line)):
        return  # the file exists, and the error is about what it holds
    if (mount := case.mount) is not None and (sub := mount.mount.get("subPath")):
        if mount.projected and sub not in (files := _files(mount, case)) and files:
            yield Clue(
                f"subPath {sub} is not among the files of volume {mount.name} ({', '.join(files)}), "
                f"so {mount.path} is an empty directory",
                "set subPath to one of these files",
            )
    elif mount is not None:
        files = _files(mount, case)
        has = f", which has {', '.join(files)}," if files else ""
        yield Clue(
            f"volume {mount.name}{has} is mounted at {mount.path}, and hides the image's files there",
            "correct the path, mountPath or the volume's keys; subPath mounts a single file",
        )
    for each in (m for m in case.manifest.mounts if m.type in ("configMap", "secret")):
        names = {path.rpartition("/")[2] for path in _PATH.findall(case.line)}
        for name in sorted(names.intersection(_files(each, case))):
            where = each.path if "subPath" in each.mount else f"{each.path}/{name}"
            yield Clue(
                f"volume {each.name} has that file at {where}", "correct mountPath, or the path"
            )


def _files(mount: Mount, case: _Case) -> list[str]:
    source = mount.source
    if items := source.get("items"):
        return [each["path"] for each in items][:10]
    kind = {"configMap": k.CONFIG_MAP, "secret": k.SECRET}.get(mount.type)
    name = source.get("name") or source.get("secretName")
    with suppress(ForbiddenError):
        found = case.reader.json(kind, name, case.namespace) if kind and name else None
        return sorted((found or {}).get("data") or ())[:10]
    return []


def _variables(case: _Case) -> Iterator[Clue]:
    named, env = _VARIABLE.findall(case.line), variables(case.manifest, case.namespace, case.reader)
    if case.manifest.spec.get("enableServiceLinks", True):
        for service in case.reader.all(k.SERVICE, Service, case.namespace):
            name, ip = (
                f"{service.metadata.name.upper().replace('-', '_')}_PORT",
                service.spec.cluster_ip,
            )
            if name not in env.names and (
                (name in named and ip != "None") or f"tcp://{ip}:" in case.line
            ):
                yield Clue(
                    f"service/{service.metadata.name} sets the variable {name} to tcp://ADDRESS:PORT",
                    f"set enableServiceLinks: false in the pod's spec, or set {name} in env",
                )
    for name in named if _LACKING.search(case.line) else ():
        if name not in env.names:
            close = get_close_matches(name, [each.upper() for each in env.names], 1, 0.7)
            alike = "".join(f", but has {v}" for v in env.names if [v.upper()] == close)
            sure = "" if env.complete else "; not every Secret or ConfigMap could be read"
            yield Clue(f"the container has no variable {name}{alike}{sure}", f"set {name} in env")


def _unexpanded(case: _Case) -> Iterator[Clue]:
    words = [
        *case.manifest.command,
        *(e.get("value", "") for e in case.manifest.container.get("env", ())),
    ]
    for found in re.finditer(r"\$[({]?(\w+)[)}]?", case.line):
        if any(found[0] in word for word in words):
            yield Clue(
                f"{found[0]} in the container's args or env is not replaced by a value",
                f"write $({found[1]}), and define {found[1]} earlier in env",
            )


def _secret_line_feed(case: _Case) -> Iterator[Clue]:
    for name in variables(case.manifest, case.namespace, case.reader).with_line_feed:
        yield Clue(
            f"the variable {name} comes from a Secret whose value ends with a line feed",
            "write the value anew without it, as with echo -n or stringData",
        )


def _rights(case: _Case) -> Iterator[Clue]:
    found = _REFUSED_ACCOUNT.search(case.line)
    if found is None:
        return
    namespace, name, verb, resource, group, everywhere = found.groups()
    kinds = "a ClusterRole and a ClusterRoleBinding" if everywhere else "a Role and a RoleBinding"
    helps = f'allow it by {kinds}: verbs [{verb}], resources [{resource}], apiGroups ["{group}"]'
    bound = []
    for kind in (k.ROLE_BINDING, k.CLUSTER_ROLE_BINDING):
        with suppress(ForbiddenError):
            for raw in case.reader.raw(kind, namespace if kind.namespaced else ""):
                binding = msgspec.json.decode(raw)
                bound += [
                    (f"{kind.kind.lower()}/{binding['metadata']['name']}", r.namespace, r.name)
                    for r in references(kind, binding)
                    if r.kind == k.SERVICE_ACCOUNT and (kind.namespaced or r.name == name)
                ]
    own = [binding for binding, *account in bound if account == [namespace, name]]
    more = f"; {', '.join(own[:3])} does not allow it" if own else ""
    for binding, space, other in () if own else bound:
        if other == name:
            more = f"; {binding} names that account in namespace {space}"
            helps = f"set the subject's namespace in {binding} to {namespace}"
            break
        if name == "default":
            more = f"; {binding} is for serviceaccount/{other}"
            helps = f"set serviceAccountName: {other} in the pod's spec, or {helps}"
            break
    yield Clue(f"serviceaccount/{name} may not {verb} {resource}{more}", helps)


def _no_token(case: _Case) -> Iterator[Clue]:
    if case.manifest.mount_at("/var/run/secrets/kubernetes.io/serviceaccount") is None:
        helps = "set automountServiceAccountToken: true in the pod's spec"
        yield Clue("the pod has no token of its ServiceAccount", helps)


def _port_in_use(case: _Case) -> Iterator[Clue]:
    others = [
        c["name"] for c in case.manifest.spec["containers"] if c["name"] != case.manifest.name
    ]
    if case.manifest.spec.get("hostNetwork"):
        yield Clue(
            "it shares the node's ports (hostNetwork)", "use another port, or remove hostNetwork"
        )
    elif others:
        yield Clue(
            f"it shares its ports with container {', '.join(others)}",
            "give each container a port of its own",
        )


def _format(_case: _Case) -> Iterator[Clue]:
    yield Clue(
        "the kernel cannot run that file",
        "use an image for the node's CPU; a script needs a first line with #!, and no CRLF",
    )


def _no_space(case: _Case) -> Iterator[Clue]:
    if (mount := case.mount) is not None:
        field = "emptyDir.sizeLimit" if mount.type == "emptyDir" else "the size"
        yield Clue(f"volume {mount.name} is full", f"raise {field} of that volume, or delete files")
    elif "/dev/shm" in case.line:  # noqa: S108
        yield Clue("/dev/shm has 64 MiB", "mount an emptyDir with medium: Memory at /dev/shm")  # noqa: S108


_FINDERS: Final[Sequence[tuple[str, Callable[[_Case], Iterator[Clue]]]]] = (
    (r"(?i)read-only file ?system|EROFS", _read_only),
    (r"system:serviceaccount:", _rights),
    (r"kubernetes\.io/serviceaccount", _no_token),
    (r"(?i)permission denied|EACCES", _denied),
    (r"(?i)operation not permitted|EPERM|are you root", _not_permitted),
    (
        r"(?i)no such file|ENOENT|(file|/[\w.-]+:?) not found|is a directory|can't open|does not exist",
        _no_file,
    ),
    (r"(?i)address (already )?in use|EADDRINUSE", _port_in_use),
    (r"(?i)exec format error", _format),
    (r"(?i)no space left|ENOSPC", _no_space),
    (r"\$[({]?\w", _unexpanded),
    (r"[A-Z0-9]_[A-Z]|tcp://", _variables),
    (r"(?i)password|authenticat|access denied|unauthori|invalid|\b401\b", _secret_line_feed),
)
