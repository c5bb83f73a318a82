"""Lists what is on a machine, to compare the time before an installation with the time after it."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from vmlib.machine import Machine

Snapshot = Mapping[str, frozenset[str]]
"""Lines by topic. A line of `files` begins with the path and a tab."""

_TOPICS: Final = {
    "files": (
        r"find / -xdev \( -path /home -o -path /var/log -o -path /var/cache \) -prune"
        r" -o -type f -printf '%p\t%M %U:%G %s %T@\n' -o -printf '%p\t%M %U:%G %l\n'"
    ),
    "packages": "dpkg-query --show --showformat='${Package} ${Version} ${db:Status-Status}\\n'",
    "units": (
        "systemctl list-units --plain --no-legend --type=service,scope,slice"
        " --state=running,failed | cut -d' ' -f1 | grep -v '^session-\\|^user@'"
    ),
    "mounts": (
        "cut -d' ' -f2,3 /proc/mounts | grep -v '^/run/\\(user\\|credentials\\)/\\|binfmt_misc'"
    ),
    "devices": "ls /sys/class/net; ip netns; ip -4 -oneline address | awk '{print $2, $4}'",
    "routes": "ip -4 route show table all; ip -4 rule",
    "rules": "nft --stateless list ruleset",
    "cgroups": "find /sys/fs/cgroup -maxdepth 2 -name '*kube*' -o -maxdepth 2 -name '*wherry*'",
    "processes": (
        "ps -eo comm= | grep -i 'wherry\\|python\\|shim\\|pause\\|nginx\\|haproxy' || true"
    ),
}
_BOOKKEEPING: Final = re.compile(
    r"/var/lib/(apt|dpkg|systemd)/|/(var/)?tmp/systemd-private-|.*/etc/alternatives/"
    r"|/etc/ld\.so\.cache\t|/root/\.cache[/\t]|/usr/lib/python3[^\t]*/__pycache__"
    r"|/var/lib/docker/containers/[^\t]*\.log\t"
)
"""What apt, dpkg and systemd keep for themselves, the links of update-alternatives, caches,
logs.
"""


def snapshot(machine: Machine) -> Snapshot:
    """List files, packages, units, mounts, devices, rules and more; logs and /home are left out.

    Raises:
        LabError: a list cannot be made.
    """
    return {
        topic: frozenset(machine.run("sh", "-ec", command).splitlines())
        for topic, command in _TOPICS.items()
    }


def files_of(machine: Machine, packages: Collection[str]) -> frozenset[str]:
    """The paths of these packages' files, as `snapshot` spells them."""
    paths = machine.run("dpkg", "--listfiles", *packages).splitlines() if packages else []
    if "netbase" in packages:
        paths.append("/etc/networks")  # written by its postinst
    return frozenset(re.sub(r"^/(bin|sbin|lib)/", r"/usr/\1/", path) for path in paths)


def differences(before: Snapshot, after: Snapshot, of_packages: Collection[str]) -> list[str]:
    """Each line that came (+) or went (-), but for new packages and the files that they brought."""
    found = []
    for topic in before:
        for sign, lines in (
            ("-", before[topic] - after[topic]),
            ("+", after[topic] - before[topic]),
        ):
            for line in sorted(lines):
                path = line.partition("\t")[0]
                if topic == "files" and (_BOOKKEEPING.match(line) or path in of_packages):
                    continue
                if (topic, sign) != ("packages", "+"):
                    found.append(f"{sign} {topic}: {line}")
    return found


def new_packages(before: Snapshot, after: Snapshot) -> set[str]:
    """The names of the packages that were installed in between."""
    return {line.split()[0] for line in after["packages"] - before["packages"]}
