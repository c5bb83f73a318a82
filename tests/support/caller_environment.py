"""Keeps the PATH, kubectl plugins and kubeconfig of whoever runs the tests out of their results."""

import os
import shutil
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

NO_KUBECONFIG = "/proc/no-kubeconfig"
"""Hides ~/.kube/config. Not even root can write it, whereas a rename would replace /dev/null."""
_OWN = str(Path(sys.executable).parent)
_SYSTEM = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")
_CLIENT_SETTINGS = ("KUBE", "HELM_", "ETCDCTL_")
_FOR_THE_TESTS = ("KUBECTL_BUILDS", "KUBEBUILDER_ASSETS")
_RUN_BY_KUBECTL = ("bash", "cat", "diff", "sed", "sh", "tar")


def isolated(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without clients' settings, and with a PATH of folders that exist.

    The caller's folders stay, since Go, Node or a later containerd may be in them.
    """
    kept = {
        name: value
        for name, value in environment.items()
        if name in _FOR_THE_TESTS or not name.startswith(_CLIENT_SETTINGS)
    }
    folders = dict.fromkeys((_OWN, *environment.get("PATH", "").split(os.pathsep), *_SYSTEM))
    path = [each for each in folders if each.startswith("/") and os.access(each, os.X_OK)]
    return kept | {"PATH": os.pathsep.join(path), "KUBECONFIG": NO_KUBECONFIG, "KUBERC": "off"}


def isolate_process() -> None:
    environment = isolated(os.environ)
    os.environ.clear()
    os.environ.update(environment)


def path_for_kubectl(home: Path) -> str:
    """Return a PATH whose only plugin is `kubectl-why`; even /usr/bin may have others."""
    folder = home / ".programs"
    folder.mkdir(parents=True, exist_ok=True)
    for name in (*_RUN_BY_KUBECTL, "kubectl-why"):
        if found := shutil.which(name, path=os.pathsep.join((_OWN, *_SYSTEM))):
            with suppress(FileExistsError):
                (folder / name).symlink_to(found)
    return str(folder)
