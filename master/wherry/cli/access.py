"""The flags by which commands find their cluster: a kubeconfig, or a data directory."""

import os
from pathlib import Path
from typing import Annotated

import click

from wherry.client import kubeconfig
from wherry.client.kubeconfig import ClientConfig
from wherry.machine.directory import default_directory
from wherry.process.flags import DIRECTORY, Flag

Kubeconfig = Annotated[
    Path | None,
    click.Path(exists=True, dir_okay=False, path_type=Path),
    "As kubectl's.  [default: $KUBECONFIG, ~/.kube/config, or this master's]",
]
Context = Annotated[str, "Context of the kubeconfig.  [default: the current one]"]
DataDir = Annotated[
    Path | None,
    DIRECTORY,
    "That of 'wherry up' on this machine.  [default: ~/.wherry, /var/lib/wherry for root]",
]
Namespace = Annotated[str, "The namespace.  [default: the context's]", Flag("-n", "--namespace")]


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
