"""The kubelet's metrics of mounts and unmounts. Source of names: kubernetes `pkg/volume/util`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from prometheus_client import Counter, Histogram

from wherry.agent.storage.interface import VolumeRequest
from wherry.api.errors import WherryError

_BY: Final = ("volume_plugin", "operation_name")
_SECONDS: Final = Histogram(
    "storage_operation_duration_seconds",
    "Seconds to set up or tear down a volume.",
    (*_BY, "status", "migrated"),
    buckets=(0.1, 0.25, 0.5, 1, 2.5, 5, 10, 15, 25, 50, 120, 300, 600),
)
_ERRORS: Final = Counter("storage_operation_errors", "Operations on volumes that failed.", _BY)
"""Counts failed volume operations. The kubelet has dropped this metric for the label `status`,
but its dashboard still reads it."""


def plugin_name(directory: Path, request: VolumeRequest | None) -> str:
    """Return `kubernetes.io/nfs` or `kubernetes.io/csi:DRIVER` for the directory of a volume."""
    name = directory.parent.name.replace("~", "/")
    csi = request.source.csi if request is not None else None
    return name if csi is None else f"{name}:{csi.driver}"


@contextmanager
def time_operation(
    operation: str, directory: Path, request: VolumeRequest | None
) -> Iterator[None]:
    """Record a volume operation's duration and outcome in the `storage_operation_*` metrics.

    `request` is None for a volume that an earlier agent set up.
    """
    labels = (plugin_name(directory, request), operation)
    status = "fail-unknown"
    with _SECONDS.time() as timer:
        try:
            yield
            status = "success"
        except (WherryError, OSError):
            _ERRORS.labels(*labels).inc()
            raise
        finally:
            timer.labels(*labels, status, "false")
