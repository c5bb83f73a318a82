"""What Wherry does with the kinds and fields that came after Kubernetes 1.36, and with exceptions.

Pure.

A test fails for a kind or field that is neither here nor in `scripts/schemalib/baseline.txt`. A
client that sends a field without effect gets its `warning`; the kind's strategy does the dropping.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class ActedOn:
    """A component does what the field asks for."""

    component: str


@dataclass(frozen=True)
class OnlyStored:
    """The API server stores the field, and no component reads it."""

    reason: str

    @property
    def warning(self) -> str:
        """The text after the field's path."""
        return f"has no effect: {self.reason}"


@dataclass(frozen=True)
class Dropped:
    """The field is removed, or the kind is not served, as while its feature gate is off."""

    gate: str

    @property
    def warning(self) -> str:
        """The text after the field's path."""
        return f"dropped, the feature gate {self.gate} is off"


Decision = ActedOn | OnlyStored | Dropped

DECISIONS: Final[Mapping[str, Decision]] = {
    "api.coordination.v1.LeaseSpec.preferredHolder": Dropped("CoordinatedLeaderElection"),
    "api.coordination.v1.LeaseSpec.strategy": Dropped("CoordinatedLeaderElection"),
    "api.core.v1.Lifecycle.stopSignal": Dropped("ContainerStopSignals"),
    "api.core.v1.NodeSpec.configSource": Dropped("DynamicKubeletConfig"),
    "api.core.v1.NodeStatus.config": Dropped("DynamicKubeletConfig"),
    "api.core.v1.PodSpec.schedulingGroup": Dropped("GenericWorkload"),
    "api.core.v1.PodStatus.nodeAllocatableResourceClaimStatuses": Dropped(
        "DRANodeAllocatableResources"
    ),
    "api.core.v1.VolumeMountStatus.volumeStatus": Dropped("ImageVolumeWithDigest"),
}
"""A field is named by its OpenAPI definition without `io.k8s.`, a kind as `apps/v1/Deployment`."""
