"""Which containers a local cluster has, and the arguments that create them. Pure.

    127.0.0.1:API_PORT, --publish --> balancer (.2) --> master-1 (.11) ... node-1 (.21) ...
    127.0.0.1:REGISTRY_PORT       --> registry (.3)

A cluster with one master has no balancer, and its ports lead to that master. Masters are nodes too.
Addresses are fixed, because the members of the store and all certificates name them. The engine
holds all state: containers, volumes and the network have the label `CLUSTER`.

A mount or a flag of `wherry up` is for all machines, unless it ends in a filter as with k3d:
`@master`, `@node`, or a machine such as `@node-2`.
"""

import posixpath
import re
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final, NamedTuple

from wherry.api.errors import ConfigError

CLUSTER: Final = "io.wherry.cluster"
PART: Final = "io.wherry.part"
API_PORT: Final = "io.wherry.api-port"
SIZE: Final = "io.wherry.containers"
MAX_MASTERS: Final = 7
MAX_NODES: Final = 20
FOUNDER: Final = "master-1"
HOST_NAME: Final = "host.wherry.internal"
LOOPBACK: Final = "127.0.0.1"
EVERYWHERE: Final = "0.0.0.0"  # noqa: S104  # only where the user asks for it
_FILTER: Final = re.compile(r"(.*)@((?:master|node)(?:-[0-9]+)?)")
_OWN_FLAGS: Final = frozenset(
    {"address", "apiserver", "data-dir", "ephemeral", "kubeconfig-context", "master", "name"}
    | {"nodes", "ports-from", "role", "runtime", "runtime-endpoint"}
)
"""Flags of `wherry up` that follow from the layout."""
_MASTER_FLAGS: Final = re.compile(r"enable|ingress|extra-bind-address|datastore-.*")
"""Flags of `wherry up` that a node refuses."""
_SYSTEM: Final = re.compile(
    r"/(|bin|dev|etc|lib|lib64|opt|proc|run|sbin|sys|usr|usr/(local/)?(s?bin|lib)|usr/local|var"
    r"|opt/(site|wherry)|etc/containerd|var/lib|var/lib/(wherry|containerd))"
)
"""Folders without which a machine does not run."""
_PART: Final = re.compile(r"(master|node)-[0-9]+|balancer|registry")
_MACHINE: Final = ("--privileged", "--cgroupns=private", "--pids-limit=-1")
_BALANCER: Final = """\
global
  maxconn 2000
defaults
  mode tcp
  option redispatch 1
  retries 10
  timeout connect 1s
  timeout check 10s
  timeout client 24h
  timeout server 24h
listen api
  bind :6443
  option httpchk GET /readyz
  default-server check check-ssl verify none inter 2s downinter 500 rise 1 on-marked-down shutdown-sessions
"""  # noqa: E501


class PublishedPort(NamedTuple):
    """A TCP port of the host's 127.0.0.1, and the port of the machines to which it leads."""

    host: int
    inside: int


class HostMount(NamedTuple):
    """A folder or file of the host, its path in the machines, and the filter for those."""

    host: str
    inside: str
    read_only: bool = False
    machines: str = ""


class UpArg(NamedTuple):
    """A flag of `wherry up` as FLAG=VALUE or FLAG, and the filter for the machines that get it."""

    text: str
    machines: str = ""

    @property
    def flag(self) -> str:
        return self.text.partition("=")[0]


@dataclass(frozen=True, slots=True)
class LocalClusterSpec:
    """The flags of `wherry local create`; a `registry_port` of 0 means no registry."""

    name: str
    api_port: int
    masters: int = 1
    nodes: int = 0
    enable: tuple[str, ...] = ()
    publish: tuple[PublishedPort, ...] = ()
    registry_port: int = 0
    mounts: tuple[HostMount, ...] = ()
    up_args: tuple[UpArg, ...] = ()
    api_address: str = LOOPBACK

    @property
    def container_names(self) -> list[str]:
        """Return what its containers are called, in the order in which they start."""
        return list(_host_numbers(self))

    @property
    def entry_container(self) -> str:
        """Return the part to which the API's port and the published ports lead."""
        return "balancer" if self.masters > 1 else FOUNDER

    @property
    def api_endpoint(self) -> str:
        """Return HOST:PORT for the kubeconfig."""
        return f"{LOOPBACK if self.api_address == EVERYWHERE else self.api_address}:{self.api_port}"

    @property
    def api_bind_address(self) -> str:
        """Return where the engine listens; a name is that of its host, as with Docker in Docker."""
        if _is_ipv4(self.api_address):
            return self.api_address
        return LOOPBACK if self.api_address == "localhost" else EVERYWHERE

    def ports_of(self, part: str) -> list[tuple[str, PublishedPort]]:
        """Return the ports that lead to a container, each with its address on the host."""
        if part == "registry":
            return [(LOOPBACK, PublishedPort(self.registry_port, 5000))]
        if part != self.entry_container:
            return []
        api = (self.api_bind_address, PublishedPort(self.api_port, 6443))
        return [api, *((LOOPBACK, each) for each in self.publish)]

    def mounts_of(self, part: str) -> list[HostMount]:
        return [each for each in self.mounts if _matches_machine_filter(each.machines, part)]

    @property
    def host_ports(self) -> list[int]:
        ports = [self.api_port, self.registry_port, *(each.host for each in self.publish)]
        return [port for port in ports if port]


def is_container_name(name: str) -> bool:
    """Tell whether `name` is what a container is called within its cluster, as master-2."""
    return bool(_PART.fullmatch(name))


def is_machine(part: str) -> bool:
    return part.startswith(("master-", "node-"))


def is_master(part: str) -> bool:
    return part.startswith("master-")


def full_name(cluster: str, part: str = "") -> str:
    """Return the name of a cluster's network and context, or of a part's container and volume."""
    return f"wherry-{cluster}-{part}" if part else f"wherry-{cluster}"


def parse_publish(text: str) -> PublishedPort:
    """Parse `[HOST_PORT:]PORT`.

    Raises:
        ConfigError: it has another form.
    """
    found = re.fullmatch(r"(?:(?:127\.0\.0\.1:)?([0-9]{1,5}):)?([0-9]{1,5})(?:/tcp)?", text)
    ports = PublishedPort(int(found[1] or found[2]), int(found[2])) if found else None
    if ports is None or not all(0 < port < 65536 for port in ports):
        raise ConfigError(
            f"--publish {text!r}: expected HOST_PORT:PORT, as 8080:80; only TCP ports are "
            "published, and only on 127.0.0.1"
        )
    return ports


def parse_mount(text: str, folder: str, home: str) -> HostMount:
    """Parse `HOST_PATH:PATH[:ro][@MACHINES]`; a relative HOST_PATH begins at `folder`.

    Raises:
        ConfigError: it has another form, or would hide what a machine needs.
    """
    paths, machines = _split_filter(text)
    found = re.fullmatch(r"([^:\0\n]+):(/[^:\0\n]*)(?::(ro|rw))?", paths)
    if not found:
        raise ConfigError(
            f"--mount {text!r}: expected HOST_PATH:/PATH or HOST_PATH:/PATH:ro, as ./src:/src"
        )
    host = re.sub(r"^~(?=/|$)", lambda _: home, found[1])
    host = posixpath.normpath(posixpath.join(folder, host))
    inside = found[2]
    inside = posixpath.normpath("/" + inside.lstrip("/"))
    if ":" in host:
        raise ConfigError(f"--mount {text!r}: the engine cannot mount {host}, which has a colon")
    if _SYSTEM.fullmatch(inside):
        raise ConfigError(f"--mount {text!r}: machines already use {inside}; choose another path")
    return HostMount(host, inside, found[3] == "ro", machines)


def format_mount(mount: HostMount) -> str:
    """Return the text that `parse_mount` reads."""
    text = f"{mount.host}:{mount.inside}{':ro' if mount.read_only else ''}"
    return f"{text}@{mount.machines}" if mount.machines else text


def parse_up_arg(text: str) -> UpArg:
    """Parse `FLAG[=VALUE][@MACHINES]`, with or without the leading dashes.

    Raises:
        ConfigError: it is a flag that the layout decides.
    """
    found = UpArg(*_split_filter(text.lstrip("-")))
    if not found.flag:
        raise ConfigError(f"--up-arg {text!r}: expected FLAG=VALUE, as kubelet-arg=max-pods=200")
    if found.flag in _OWN_FLAGS:
        raise ConfigError(f"--up-arg {text!r}: 'wherry local' sets --{found.flag} itself")
    if _MASTER_FLAGS.fullmatch(found.flag):
        if found.machines.startswith("node"):
            raise ConfigError(f"--up-arg {text!r}: --{found.flag} is a flag of the masters")
        return UpArg(found.text, found.machines or "master")
    return found


def _split_filter(text: str) -> tuple[str, str]:
    found = _FILTER.fullmatch(text)
    return (found[1], found[2]) if found else (text, "")


def _matches_machine_filter(machines: str, part: str) -> bool:
    return is_machine(part) and machines in ("", part, part.partition("-")[0])


def _is_ipv4(text: str) -> bool:
    try:
        IPv4Address(text)
    except ValueError:
        return False
    return True


def validate_spec(spec: LocalClusterSpec) -> None:
    """Refuse a name, ports, an address or mounts that cannot work.

    Raises:
        ConfigError: says which.
    """
    if not re.fullmatch(r"[a-z0-9]([-a-z0-9]{0,30}[a-z0-9])?", spec.name):
        raise ConfigError(
            f"{spec.name!r} is not a valid cluster name: use up to 32 lower-case letters, "
            "digits and '-'"
        )
    if is_container_name(spec.name):
        raise ConfigError(
            f"{spec.name!r} is not a valid cluster name: 'stop' would mistake it for a machine"
        )
    for port in spec.host_ports:
        if spec.host_ports.count(port) > 1:
            raise ConfigError(f"port {port} of 127.0.0.1 is given twice")
    if any(each.inside == 6443 for each in spec.publish):
        raise ConfigError("--publish: port 6443 is the API's; choose its port with --api-port")
    is_name = re.fullmatch(r"([a-z0-9][-a-z0-9]*\.)*[a-z][-a-z0-9]*", spec.api_address)
    if not is_name and not _is_ipv4(spec.api_address):
        raise ConfigError(
            f"--api-address {spec.api_address!r}: expected an IPv4 address or a host name in "
            "lower case; the port is --api-port"
        )
    for machines in (*(m.machines for m in spec.mounts), *(a.machines for a in spec.up_args)):
        if "-" in machines and machines not in spec.container_names:
            raise ConfigError(f"@{machines}: the cluster has no such machine")
    for part in spec.container_names:
        paths = [each.inside for each in spec.mounts_of(part)]
        if twice := [path for path in paths if paths.count(path) > 1]:
            raise ConfigError(f"--mount: {twice[0]} of {part} is given twice")


def _host_numbers(spec: LocalClusterSpec) -> dict[str, int]:
    numbers = {f"master-{n}": 10 + n for n in range(1, spec.masters + 1)}
    numbers |= {f"node-{n}": 20 + n for n in range(1, spec.nodes + 1)}
    if spec.masters > 1:
        numbers["balancer"] = 2
    if spec.registry_port:
        numbers["registry"] = 3
    return numbers


def container_addresses(spec: LocalClusterSpec, subnet: IPv4Network) -> dict[str, str]:
    """Return the address of each of the cluster's parts, in the order in which they start."""
    numbers = _host_numbers(spec)
    if max(numbers.values()) >= subnet.num_addresses - 1:
        raise ConfigError(f"the engine's network {subnet} is too small: enlarge its address pools")
    return {part: str(subnet[number]) for part, number in numbers.items()}


def create_arguments(
    spec: LocalClusterSpec, part: str, subnet: IPv4Network, image: str, *, podman: bool
) -> list[str]:
    """Return the arguments of the engine's `create` for one of the cluster's containers."""
    at = container_addresses(spec, subnet)
    name = full_name(spec.name, part)
    labels = {CLUSTER: spec.name, PART: part, API_PORT: spec.api_port, SIZE: len(at)}
    options = [
        *(f"--name={name}", f"--hostname={part}", f"--network={full_name(spec.name)}"),
        *(f"--ip={at[part]}", "--tmpfs=/run:exec"),
        *(f"--label={key}={value}" for key, value in labels.items()),
        # overlayfs cannot stand on overlayfs. Podman would keep setuid programs in pods from
        # working.
        f"--volume={name}:/var{':suid,exec,dev' if podman else ''}",
        *(f"--publish={ip}:{port.host}:{port.inside}" for ip, port in spec.ports_of(part)),
        *(f"--volume={format_mount(m._replace(machines=''))}" for m in spec.mounts_of(part)),
    ]
    if all(each.inside != "/tmp" for each in spec.mounts_of(part)):  # noqa: S108  # the container's
        options.append("--tmpfs=/tmp:exec")
    if part == "registry":
        return [*options, image, "registry"]
    if part == "balancer":
        return [*options, image, "balancer", _haproxy_config(spec, at)]
    options += [*_MACHINE, f"--env=LOCAL_SUBNET={subnet}"]
    if spec.registry_port:
        options.append(f"--env=LOCAL_REGISTRY=localhost:{spec.registry_port}")
        options.append(f"--env=LOCAL_REGISTRY_URL=http://{at['registry']}:5000")
    flags = [f"--address={at[part]}"]
    if is_master(part):
        flags += [f"--enable={addon}" for addon in spec.enable]
        if "backup" not in spec.enable:  # the owner's list is complete, so `wherry up` keeps none
            flags.append("--enable=")
        if spec.api_address not in (LOOPBACK, EVERYWHERE):
            flags.append(f"--tls-san={spec.api_address}")
    flags += [
        f"--{each.text}" for each in spec.up_args if _matches_machine_filter(each.machines, part)
    ]
    return [*options, image, "founder" if part == FOUNDER else "joiner", *flags]


def _haproxy_config(spec: LocalClusterSpec, at: dict[str, str]) -> str:
    """Return HAProxy's configuration; it sends no health checks to the user's published ports."""
    lines = [f"  server {part} {at[part]}:6443" for part in at if is_master(part)]
    for port in sorted({each.inside for each in spec.publish}):
        lines += [f"listen port-{port}", f"  bind :{port}"]
        lines += [f"  server {part} {at[part]}:{port}" for part in at if is_machine(part)]
    return _BALANCER + "\n".join(lines)
