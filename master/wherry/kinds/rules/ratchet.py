"""Validation ratcheting: an update may keep an error that the stored object has. Pure.

An earlier release may have stored what a rule refuses. If every update of such an object were
refused, no controller could remove its finalizer, and it could never be deleted. As in Kubernetes
(validation ratcheting), the value may stay, also at another place of its list; no other may come.

Only the rules in `_is_ratcheted` take part. Their messages quote the value, so two equal causes
are about the same value.
"""

import re
from collections.abc import Callable
from typing import Final

from wherry.api.errors import Cause
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import MAPPED_CIDR, MAPPED_IP

_INDEX: Final = re.compile(r"\[\d+\]")
_PATTERNS: Final = (
    # pods
    r"\.windowsOptions\.\w+: Invalid",
    r": If pod contains any hostProcess",
    r": hostNetwork must be true if",
    r"\.volumeDevices: Forbidden",
    r"\.fileKeyRef\.volumeName: ",
    r"\.clusterTrustBundle\.(labelSelector|signerName)",
    r"\.resources: Forbidden: may not be set for a windows",
    r"aggregate container limits",
    r" in annotation and field must match",
    r"\.annotations\.(container\.)?seccomp\.",
    r"^spec\.ephemeralContainers\S+: Forbidden",
    r"^scheduling\.tolerations\S+: Duplicate",
    r"^spec\.template\.spec\.volumes\S+\.(name|claimName): Required",
    r"^status\.\S*(allocatedResourcesStatus|extendedResourceClaimStatus|user\.linux)",
    r"^status\.\S*(observedGeneration|terminatingReplicas)",
    # CEL
    r": ERROR: <input>:\S+ (expected type '|found no matching overload for 'reverse')",
    r": ERROR: <input>:\S+ (too many arguments supplied|index \d+ out of range)",
    r": ERROR: <input>:\S+ (error during formatting|could not parse formatting clause)",
    r": ERROR: <input>:\S+ invalid (duration|timestamp) argument",
    r": program instantiation failed: ",
    # network
    r"\.appProtocol: Invalid",
    r"^subsets\S+\.nodeName: Invalid",
    # storage
    r"^allowedTopologies\S+: Duplicate",
    r"^status\.allocatedResource(s|Statuses): ",
    r"^spec\.\w+\.(secretRef\.namespace|secretNamespace|endpointsNamespace): ",
    # devices
    r"^spec\.extendedResourceName: ",
    r"\.(allNodes|perDeviceNodeSelection): Invalid",
    r"\.binding(Failure)?Conditions",
    r"\.counters\[",
    r"\.requestPolicy\.valid",
    r"^status\.devices\[",
    # autoscalers
    r"^spec\.behavior\.\w+\.policies: Required",
)
_LATER: Final = re.compile("|".join(_PATTERNS))
"""Matches the errors, as `field: message`, of rules that were added after release 8e0634af."""


def drop_ratcheted_errors(causes: list[Cause], *of_old: Callable[[], list[Cause]]) -> list[Cause]:
    """Return an update's field errors `causes` without those that the stored object has too.

    `of_old` are the checks of the stored object. Only errors of ratcheted rules are dropped.
    """
    # After `MAX_CAUSES` causes the checks have ended, and the rest of the object was not looked at.
    if len(causes) >= fields.MAX_CAUSES or not any(map(_is_ratcheted, causes)):
        return causes
    stored = {
        _key_without_indexes(cause)
        for cause in fields.collect_errors(*of_old)
        if _is_ratcheted(cause)
    }
    return [cause for cause in causes if _key_without_indexes(cause) not in stored]


def _is_ratcheted(cause: Cause) -> bool:
    """Tell whether an update may keep this error, because a stored object may have it already."""
    if _LATER.search(f"{cause.field}: {cause.message}"):
        return True
    annotation = cause.field.startswith("metadata.annotations[")
    return cause.reason == "FieldValueInvalid" and (
        annotation or cause.message.endswith((MAPPED_IP, MAPPED_CIDR))
    )


def _key_without_indexes(cause: Cause) -> tuple[str, str]:
    return _INDEX.sub("[]", cause.field), cause.message
