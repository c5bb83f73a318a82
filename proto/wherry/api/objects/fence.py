"""The label that fences a namespace, and the names that belong to it (docs/users.md). Pure.

admission/builtin/namespace_fence.py     refuses what would reach other namespaces
admission/pod_security         enforces at least `baseline`, and takes raw sockets away
proxy/policy/fence.py          closes the rest of the cluster's network
api/volume_match.py            offers no volume that is not reserved for the claim
controllers/policy/fenced_namespace_quota.py  creates the ResourceQuota and the LimitRange
addons/ingress/host_ownership.py              serves no host or backend of another namespace
addons/acme/desired_certificates.py           counts only the hosts that the namespace routes
"""

from collections.abc import Mapping
from typing import Final

from wherry.api.times import parse_time

LABEL: Final = "wherry.io/fenced"
LIMITS: Final = "wherry-fence"
"""The name of a fenced namespace's ResourceQuota, and of its LimitRange."""
USERS: Final = "wherry-users"
"""The namespace with a ServiceAccount for each user of `wherry user add`."""
USER_LABEL: Final = "wherry.io/user"
"""The label of the objects that were made for a user."""
UNFENCED: Final = "wherry.io/unfenced-namespaces"
"""The annotation of a user's account with the namespaces that were given with `--unfenced`."""
EXPIRES: Final = "wherry.io/expires"
"""The annotation of a user's account with the time at which all its tokens stop working."""


def is_fenced(labels: Mapping[str, str]) -> bool:
    """Tell whether a namespace with these labels is fenced."""
    return labels.get(LABEL) == "true"


def unfenced_namespaces(annotations: Mapping[str, str]) -> set[str]:
    """Return the namespaces in which the user with this account is trusted without a fence."""
    return set(annotations.get(UNFENCED, "").split(",")) - {""}


def access_end(annotations: Mapping[str, str]) -> float | None:
    """Return when the access of the user with this account ends; None if it has no end.

    A time that cannot be read has passed.
    """
    if EXPIRES not in annotations:
        return None
    try:
        return parse_time(annotations[EXPIRES])
    except (ValueError, OverflowError):
        return 0.0


def patterns_of(host: str) -> list[str]:
    """Return `host` and each wildcard that covers it: `a.b.c`, `*.b.c` and `*.c`."""
    labels = host.split(".")
    return [host, *(".".join(["*", *labels[at:]]) for at in range(1, len(labels)))]
