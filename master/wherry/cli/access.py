"""Finds the kubeconfig for a command: as kubectl does, or else this machine's admin kubeconfig."""

import os
from pathlib import Path

from wherry.client import kubeconfig
from wherry.client.kubeconfig import ClientConfig
from wherry.machine.directory import default_directory


def load(path: Path | None, context: str) -> ClientConfig:
    """Load a kubeconfig; where the user has none, `admin.kubeconfig` of the default data directory.

    Raises:
        ConfigError: `kubeconfig.load` fails, or only root may read the installed cluster's files.
    """
    return kubeconfig.load(path or _of_machine(), context)


def _of_machine() -> Path | None:
    # A $KUBECONFIG that names a missing file is a mistake, and must not lead to another cluster.
    if os.environ.get("KUBECONFIG") or os.environ.get("KUBERNETES_SERVICE_HOST"):
        return None
    if any(map(os.path.exists, kubeconfig.user_files(os.environ, Path.home()))):
        return None
    admin = default_directory() / "admin.kubeconfig"
    return admin if os.path.exists(admin) else None  # noqa: PTH110  # never raises
