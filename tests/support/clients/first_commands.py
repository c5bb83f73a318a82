"""The commands of kubectl that a learner tries first, and that an old kubectl lacks."""

from collections.abc import Callable

_EXPECTED = {
    "get nodes": "",
    "create cronjob first --image=busybox --schedule='0 0 1 1 *'": "cronjob.batch/first created",
    "create token default": "eyJ",
    "auth whoami": "kubernetes-admin",
    "events --all-namespaces": "",
    "why cronjob/first": "cronjob/first",
    "delete cronjob first": "deleted",
}


def check_first_commands(kubectl: Callable[[str], str]) -> None:
    """`kubectl` takes the rest of a shell line, and must raise an error if the command fails."""
    for line, expected in _EXPECTED.items():
        assert expected in kubectl(line), line
