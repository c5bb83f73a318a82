"""Which sysctls a pod may set. Pure.

Safe ones cannot affect other pods or the node. An administrator may allow more, if the kernel keeps
them by namespace.
"""

import re
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Final

from wherry.agent.spec.views import Pod
from wherry.api.errors import ConfigError

SAFE: Final = (
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
)
_IPC: Final = ("kernel.sem", "kernel.shm", "kernel.msg", "fs.mqueue.")
_NET: Final = "net."


def to_dot_notation(name: str) -> str:
    """Convert a sysctl name from slash notation to dot notation.

    For example, `net/ipv4/conf/eth0.1/x` becomes `net.ipv4.conf.eth0/1.x`.
    """
    return name.translate(str.maketrans("./", "/.")) if re.match(r"[^./]*/", name) else name


def parse_allowed(texts: Iterable[str]) -> tuple[str, ...]:
    """Parse `--allowed-unsafe-sysctls`: comma-separated names, which may end in `*`.

    Raises:
        ConfigError: a sysctl is not namespaced, and would change the whole node.
    """
    patterns = tuple(
        to_dot_notation(p.strip()) for text in texts for p in text.split(",") if p.strip()
    )
    for pattern in patterns:
        if not pattern.startswith((*_IPC, _NET)):
            raise ConfigError(f'the sysctls "{pattern}" are not known to be namespaced')
    return patterns


def why_forbidden(pod: Pod, allowed: Sequence[str]) -> str:
    """Return why the pod's first forbidden sysctl is forbidden; "" if all are allowed."""
    for sysctl in pod.spec.security_context.sysctls:
        name = to_dot_notation(sysctl.name)
        if name not in SAFE and not any(fnmatchcase(name, pattern) for pattern in allowed):
            return f'"{name}" not allowlisted'
        if pod.spec.host_network and name.startswith(_NET):
            return f'"{name}" not allowed with host Net enabled'
        if pod.spec.host_ipc and name.startswith(_IPC):
            return f'"{name}" not allowed with host IPC enabled'
    return ""
