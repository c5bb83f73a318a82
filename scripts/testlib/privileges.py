"""Whether this process can run the tests that make hosts, mounts and containers."""

import functools
import os
import subprocess
from typing import Final

MARKERS: Final = frozenset({"root", "netns", "cluster", "vm"})
"""The markers of those tests."""
NEEDS_ROOT: Final = "needs root"
"""How the reason of their skip begins."""
_PROBE: Final = (
    *("unshare", "--net", "--mount", "--"),
    *("sh", "-ec", "mount -t tmpfs tmpfs /run; ip link add probe type veth peer name peer"),
)
"""Whatever it makes ends with its namespaces."""


@functools.cache
def obstacle() -> str:
    """Return why those tests cannot run here, or an empty text if they can."""
    if os.geteuid() != 0:
        return f"{NEEDS_ROOT}; run sudo ./scripts/test"
    try:
        done = subprocess.run(_PROBE, capture_output=True, text=True, check=False)
    except OSError as error:
        refusal = str(error)
    else:
        if done.returncode == 0:
            return ""
        refusal = done.stderr.strip().partition("\n")[0]
    return f"{NEEDS_ROOT} with network and mount namespaces, which are refused here ({refusal})"
