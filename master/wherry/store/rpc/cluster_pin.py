"""Pins a store client to one cluster id, so that it uses no store with another id.

A restore makes a new cluster with the old one's certificates and addresses, so TLS
does not tell the two apart. A client that failed over from one to the other would serve objects
of both, and lose acknowledged writes.

    the machine's own store    defines the id: it only changes by a command on this machine
    SOCKET.cluster             has the id while that store is down, also for a client that restarts
    any other store            must have the id; a client that knows none takes the first one's

The store writes the file at each start. `wherry restore` and `wherry join` write it
too, so that no client goes back to the old cluster before the new store has started.
"""

import contextlib
import logging
from collections.abc import Collection
from pathlib import Path

from wherry.process.files import atomic_write

log = logging.getLogger(__name__)


def pin_file(socket: str | Path) -> Path:
    """Return the path `SOCKET.cluster`, which holds the cluster id of the store at `socket`."""
    return Path(f"{socket}.cluster")


def read_pin(file: Path) -> str:
    """Return the cluster id in a file; "" if the file is missing or holds none."""
    try:
        text = file.read_text().strip()
    except (OSError, UnicodeDecodeError):
        return ""
    return text if text.isalnum() else ""


def write_pin(file: Path, cluster: str) -> None:
    """Write the cluster id to `file`; if that fails, log it and remove the outdated file."""
    if read_pin(file) == cluster:
        return
    try:
        atomic_write(file, f"{cluster}\n".encode())
    except OSError as error:
        log.warning("cannot record the cluster id in %s: %s", file, error.strerror)
        with contextlib.suppress(OSError):
            file.unlink()


class ClusterPin:
    """The cluster id that a store must have to be used; clients of a process may share it.

    Args:
        cluster: The id; "" if it is not known yet.
        file: Where the id is recorded; a change of its content renews the id.
        of_member: The client uses another machine's store only if that has fellows. A lone one
            with the same id was rolled back to its time alone, and has another history.
    """

    def __init__(
        self, cluster: str = "", *, file: Path | None = None, of_member: bool = False
    ) -> None:
        self.cluster = cluster
        self.of_member = of_member
        self._file = file
        self._recorded = ""
        self._learns = not cluster and file is None
        self._refused: dict[str, str] = {}  # the id that each endpoint showed last

    def admits(self, endpoint: str, cluster: str, known: Collection[str], *, own: bool) -> bool:
        """Tell whether the store at `endpoint`, which shows the id `cluster`, may be used.

        A client that was given neither an id nor a file follows when all its stores show the same
        new id: the whole cluster was restored.

        Args:
            endpoint: Where the store answered.
            cluster: Its id.
            known: All endpoints of the client.
            own: It is this machine's store.
        """
        if self._file is not None and (recorded := read_pin(self._file)) != self._recorded:
            self._recorded = recorded
            self.cluster = recorded or self.cluster
        all_agree = all(self._refused.get(one) == cluster for one in known if one != endpoint)
        if own or not self.cluster or (self._learns and all_agree):
            self.cluster = cluster
        if cluster == self.cluster:
            self._refused.pop(endpoint, None)
            return True
        if self._refused.get(endpoint) != cluster:
            log.warning("not using the store at %s: %s", endpoint, self.mismatch_message(cluster))
        self._refused[endpoint] = cluster
        return False

    def mismatch_message(self, cluster: str) -> str:
        """Return the reason for refusing a store of `cluster`."""
        return (
            f"cluster ID mismatch: it belongs to cluster {cluster}, this client to {self.cluster}"
        )
