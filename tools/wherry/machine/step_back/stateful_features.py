"""What a step back does to each feature that keeps state. Pure.

Each flag of `wherry up`, each add-on, each saved file and each key below `/wherry/` needs a row:
tests/unit/machine/test_step_back.py fails without one, and compares `since` with the last release.
Objects need none, because `consequences.py` compares all of them.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from wherry.machine.install.facts import InstalledRelease


class RestoreEffect(Enum):
    """What a restore does to a feature's state."""

    REVERTS = auto()
    """It is the backup's again. The plan names each setting that differs."""
    STAYS_REVOKED = auto()
    """It gives access. What was revoked stays so, or the plan names it."""
    IS_REBUILT = auto()
    """It belongs to this machine or store, and the command or the next start sets it."""


@dataclass(frozen=True, slots=True)
class StatefulFeature:
    """A feature's state; the lists have spaces between their names.

    Attributes:
        since: The first release that has it, or 0.6.0 if that is later. A rollback to an earlier
            one refuses while a setting or add-on is in use, since that release would not start.
        settings: Flags of `wherry up`.
        files: In the data directory.
        keys: In the store.
    """

    since: str
    on_restore: RestoreEffect
    settings: str = ""
    addons: str = ""
    files: str = ""
    keys: str = ""

    def is_missing_in(self, release: InstalledRelease | None) -> bool:
        """Tell whether `release` is older than this feature; None is the running program."""
        return release is not None and release.is_before(self.since)


NODE_RECORDS: Final = StatefulFeature("0.7.0", RestoreEffect.STAYS_REVOKED)
"""The revoked certificates of nodes (`pki/node_record.py`)."""
FEATURES: Final = (
    StatefulFeature(
        "0.6.0",
        RestoreEffect.STAYS_REVOKED,
        files="pki admin.kubeconfig join.token tokens.csv encryption.yaml",
        keys="/wherry/retired",
    ),
    StatefulFeature(
        "0.6.0",
        RestoreEffect.IS_REBUILT,
        settings="config data-dir role runtime runtime-endpoint ephemeral master apiserver "
        "kubeconfig-context health-port name address",
        files="cluster.yaml",
        keys="/wherry/author /wherry/cluster /wherry/left /wherry/masters/ /wherry/move/",
    ),
    StatefulFeature(
        "0.6.0",
        RestoreEffect.REVERTS,
        settings="log-level log-format nodes hollow-complete-jobs hollow-check-references "
        "hollow-rules tls-san cluster-cidr service-cidr ipv6-address cluster-signing-duration "
        "quota-backend-bytes snapshot-interval snapshot-retention snapshot-dir history-max-age "
        "history-max-bytes enable disable ingress ingress-image store-arg kube-apiserver-arg "
        "kube-controller-manager-arg kube-scheduler-arg kubelet-arg proxy-mode kube-proxy-arg "
        "overlay-arg dns-arg ports-from api-address mesh-image extra-bind-address backup-image "
        "logging-image pause-image keep-deleted-volumes disable-network-policy "
        "datastore-endpoint datastore-cafile datastore-certfile datastore-keyfile",
        addons="acme alerts backup helm ingress logging mesh multicluster",
        files="machine.yaml manifests agent/pod-manifests agent/registries.yaml rehearsal",
        keys="/wherry/rotation/",
    ),
    StatefulFeature("0.7.0", RestoreEffect.REVERTS, settings="allow-routed-from"),
)
BY_SETTING: Final = {name: each for each in FEATURES for name in each.settings.split()}
BY_ADDON: Final = {name: each for each in FEATURES for name in each.addons.split()}
