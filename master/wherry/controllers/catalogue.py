"""The table of all controllers, and the selection among them by `--controllers`.

A new controller needs a row here, a role, and often a view (docs/new-controller.md).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.api.clock import Clock
from wherry.control.framework import Controller
from wherry.controllers.accounts.namespace_default_objects import (
    RootCAPublisher,
    ServiceAccountController,
)
from wherry.controllers.accounts.role_aggregation import ClusterRoleAggregationController
from wherry.controllers.accounts.serviceaccount_token import ServiceAccountTokenController
from wherry.controllers.accounts.token_cleaner import TokenCleaner
from wherry.controllers.autoscaler.controller import HorizontalPodAutoscalerController
from wherry.controllers.certificates.lazy_csr_controllers import LazyCsrController
from wherry.controllers.certificates.pod_certificate_cleaner import PodCertificateCleaner
from wherry.controllers.config import ControllerManagerConfig
from wherry.controllers.daemon_set.controller import DaemonSetController
from wherry.controllers.deployment.controller import DeploymentController
from wherry.controllers.devices.deallocation import DeallocationController
from wherry.controllers.devices.pod_claims import PodClaimsController
from wherry.controllers.devices.taint_eviction import DeviceTaintEvictionController
from wherry.controllers.endpoints.legacy_endpoints import EndpointsController
from wherry.controllers.endpoints.mirroring import EndpointSliceMirroringController
from wherry.controllers.endpoints.slices import EndpointSliceController
from wherry.controllers.garbage.collector import GarbageCollector
from wherry.controllers.garbage.namespace import NamespaceController
from wherry.controllers.garbage.podgc import PodGC
from wherry.controllers.job.controller import JobController
from wherry.controllers.job.cron_job import CronJobController
from wherry.controllers.job.orphans import JobOrphanController
from wherry.controllers.job.ttl_after_finished import TTLAfterFinishedController
from wherry.controllers.load_balancer.controller import LoadBalancerController
from wherry.controllers.node.ipam import NodeIpamController
from wherry.controllers.node.lifecycle import NodeLifecycleController
from wherry.controllers.node.taint_eviction import TaintEvictionController
from wherry.controllers.policy.admission_policy_status import PolicyStatusController
from wherry.controllers.policy.disruption import DisruptionController
from wherry.controllers.policy.fenced_namespace_quota import FenceController
from wherry.controllers.policy.resource_quota import ResourceQuotaController
from wherry.controllers.replication import ReplicaSetController, ReplicationControllerController
from wherry.controllers.service_cidr import ServiceCIDRController
from wherry.controllers.stateful_set.controller import StatefulSetController
from wherry.controllers.volume import protection, pvc_hold_expiry
from wherry.controllers.volume.attachment import AttachDetachController, AttachedVolumesController
from wherry.controllers.volume.binder import ClaimBinder
from wherry.controllers.volume.ephemeral import EphemeralVolumeController
from wherry.controllers.volume.expansion import ExpansionController
from wherry.controllers.volume.provisioning.local_path import local_path_controllers
from wherry.controllers.volume.reclaim import VolumeReclaimer
from wherry.controllers.workload.pod_disruption import StaleDisruptionController

Config = ControllerManagerConfig
Make = Callable[[Config, Clock], Sequence[Controller]]


@dataclass(frozen=True, slots=True)
class ControllerEntry:
    """A controller that `--controllers` can name, with its factory and its settings.

    Attributes:
        name: The controller's name, the same as in kube-controller-manager.
        make: Builds the controller's loops; returns () if a flag that it needs is unset.
        alias: The name that kube-controller-manager had for it before 1.28.
        workers: Keys worked on at once.
        source: The component name in its Events, if that differs from its name.
        account: Its ServiceAccount in kube-system, where that has another name; "": it acts as the
            manager itself. The roles are in `apiserver/access/authorization/default_roles.py`.
    """

    name: str
    make: Make
    alias: str = ""
    workers: int = 5
    source: str = ""
    account: str | None = None

    @property
    def service_account(self) -> str:
        """Return the name of the ServiceAccount that the controller impersonates; "" for none."""
        return self.name if self.account is None else self.account


def _build_node_lifecycle(config: Config, clock: Clock) -> Sequence[Controller]:
    return (
        NodeLifecycleController(
            monotonic=clock.monotonic,
            grace_s=config.node_grace_s,
            startup_grace_s=config.node_startup_grace_s,
            rates=config.eviction_rates,
        ),
    )


def _build_root_ca_publisher(config: Config, _clock: Clock) -> Sequence[Controller]:
    return (RootCAPublisher(config.root_ca),) if config.root_ca else ()


def _build_token_controller(config: Config, _clock: Clock) -> Sequence[Controller]:
    key = config.token_key
    return (ServiceAccountTokenController(key, config.root_ca),) if key else ()


def _build_csr_approver(config: Config, _clock: Clock) -> Sequence[Controller]:
    if config.signing_ca is None:
        return ()
    return (
        LazyCsrController(
            "wherry.controllers.certificates.approving", lambda m: m.CSRApprovingController()
        ),
    )


def _build_csr_signer(config: Config, _clock: Clock) -> Sequence[Controller]:
    if config.signing_ca is None:
        return ()
    authority = config.signing_ca
    most_s = config.signing_s
    return (
        LazyCsrController(
            "wherry.controllers.certificates.signing",
            lambda m: m.CSRSigningController(authority, most_s=most_s),
        ),
    )


def _build_csr_cleaner(_config: Config, _clock: Clock) -> Sequence[Controller]:
    return (
        LazyCsrController(
            "wherry.controllers.certificates.cleaner", lambda m: m.CSRCleanerController()
        ),
    )


def _build_csi_controllers(config: Config, _clock: Clock) -> Sequence[Controller]:
    if not config.csi_drivers:
        return ()
    from wherry.controllers.volume.provisioning.attacher import (
        csi_controllers,  # loads CSI's messages
    )

    return [each for driver in config.csi_drivers.items() for each in csi_controllers(*driver)]


def _factory_without_config(*kinds: Callable[[], Controller]) -> Make:
    """Return the factory of controllers that need no configuration."""
    return lambda _config, _clock: tuple(kind() for kind in kinds)


CONTROLLERS: Final = (
    ControllerEntry(
        "certificatesigningrequest-approving-controller",
        _build_csr_approver,
        "csrapproving",
        account="certificate-controller",
    ),
    ControllerEntry(
        "certificatesigningrequest-cleaner-controller",
        _build_csr_cleaner,
        "csrcleaner",
        account="certificate-controller",
    ),
    ControllerEntry(
        "certificatesigningrequest-signing-controller",
        _build_csr_signer,
        "csrsigning",
        account="certificate-controller",
    ),
    ControllerEntry(
        "clusterrole-aggregation-controller",
        _factory_without_config(ClusterRoleAggregationController),
        "clusterrole-aggregation",
    ),
    ControllerEntry("cronjob-controller", _factory_without_config(CronJobController), "cronjob"),
    ControllerEntry("csi-controller", _build_csi_controllers, source="csi-controller"),
    ControllerEntry(
        "daemonset-controller",
        _factory_without_config(DaemonSetController),
        "daemonset",
        account="daemon-set-controller",
    ),
    ControllerEntry(
        "deployment-controller", _factory_without_config(DeploymentController), "deployment"
    ),
    ControllerEntry(
        "device-taint-eviction-controller", _factory_without_config(DeviceTaintEvictionController)
    ),
    ControllerEntry(
        "disruption-controller",
        _factory_without_config(DisruptionController, StaleDisruptionController),
        "disruption",
    ),
    ControllerEntry(
        "endpoints-controller",
        _factory_without_config(EndpointsController),
        "endpoint",
        account="endpoint-controller",
    ),
    ControllerEntry(
        "endpointslice-controller",
        _factory_without_config(EndpointSliceController),
        "endpointslice",
    ),
    ControllerEntry(
        "endpointslice-mirroring-controller",
        _factory_without_config(EndpointSliceMirroringController),
        "endpointslicemirroring",
        account="endpointslicemirroring-controller",
    ),
    ControllerEntry(
        "ephemeral-volume-controller",
        _factory_without_config(EphemeralVolumeController),
        "ephemeral-volume",
        source="ephemeral_volume",
    ),
    ControllerEntry(
        "garbage-collector-controller",
        _factory_without_config(GarbageCollector),
        "garbagecollector",
        account="generic-garbage-collector",
        workers=20,
    ),
    ControllerEntry(
        "horizontal-pod-autoscaler-controller",
        lambda config, _: (HorizontalPodAutoscalerController(config.autoscaler),),
        "horizontalpodautoscaling",
        account="horizontal-pod-autoscaler",
        source="horizontal-pod-autoscaler",
    ),
    ControllerEntry(
        "job-controller", _factory_without_config(JobController, JobOrphanController), "job"
    ),
    ControllerEntry(
        "local-path-provisioner",
        lambda *_: local_path_controllers(),
        workers=2,
        source="local-path-provisioner",
    ),
    ControllerEntry(
        "namespace-controller", _factory_without_config(NamespaceController), "namespace"
    ),
    ControllerEntry(
        "namespace-fence-controller", _factory_without_config(FenceController), workers=1
    ),
    ControllerEntry(
        "node-ipam-controller",
        lambda config, _: (NodeIpamController(config.pod_ranges),) if config.pod_ranges else (),
        "nodeipam",
        account="node-controller",
        workers=1,
    ),
    ControllerEntry(
        "node-lifecycle-controller",
        _build_node_lifecycle,
        "nodelifecycle",
        account="node-controller",
        workers=8,
    ),
    ControllerEntry(
        "persistentvolume-attach-detach-controller",
        _factory_without_config(AttachDetachController, AttachedVolumesController),
        "attachdetach",
        source="attachdetach-controller",
        account="attachdetach-controller",
    ),
    ControllerEntry(
        "persistentvolume-binder-controller",
        lambda config, _: (ClaimBinder(), VolumeReclaimer(config.recycler_image)),
        "persistentvolume-binder",
        workers=1,  # more would all choose the same free volume
        source="persistentvolume-controller",
        account="persistent-volume-binder",
    ),
    ControllerEntry(
        "persistentvolume-expander-controller",
        _factory_without_config(ExpansionController),
        "persistentvolume-expander",
        workers=1,
        source="volume_expand",
        account="expand-controller",
    ),
    ControllerEntry(
        "persistentvolume-protection-controller",
        _factory_without_config(protection.VolumeProtection),
        "pv-protection",
        account="pv-protection-controller",
    ),
    ControllerEntry(
        "persistentvolumeclaim-protection-controller",
        _factory_without_config(protection.ClaimProtection),
        "pvc-protection",
        account="pvc-protection-controller",
    ),
    ControllerEntry(
        "pod-garbage-collector-controller",
        lambda config, _: (PodGC(terminated_threshold=config.terminated_pod_threshold),),
        "podgc",
        account="pod-garbage-collector",
    ),
    ControllerEntry(
        "podcertificaterequest-cleaner-controller",
        _factory_without_config(PodCertificateCleaner),
        account="certificate-controller",
    ),
    ControllerEntry(
        "replicaset-controller", _factory_without_config(ReplicaSetController), "replicaset"
    ),
    ControllerEntry(
        "replicationcontroller-controller",
        _factory_without_config(ReplicationControllerController),
        "replicationcontroller",
        account="replication-controller",
    ),
    ControllerEntry(
        "resourceclaim-controller",
        _factory_without_config(PodClaimsController, DeallocationController),
        "resource-claim-controller",
        source="resource_claim",
        account="resource-claim-controller",
    ),
    ControllerEntry(
        "resourcequota-controller",
        _factory_without_config(ResourceQuotaController),
        "resourcequota",
    ),
    ControllerEntry(
        "root-ca-certificate-publisher-controller",
        _build_root_ca_publisher,
        "root-ca-cert-publisher",
        account="root-ca-cert-publisher",
    ),
    ControllerEntry(
        "service-cidr-controller",
        _factory_without_config(ServiceCIDRController),
        account="service-cidrs-controller",
        workers=1,
    ),
    ControllerEntry(
        "service-lb-controller",
        lambda config, _: (
            LoadBalancerController(config.reserved_ports, config.reserved_addresses),
        ),
        "service",
        account="service-controller",
        source="service-controller",
        workers=1,
    ),
    ControllerEntry(
        "serviceaccount-controller",
        _factory_without_config(ServiceAccountController),
        "serviceaccount",
        account="service-account-controller",
    ),
    ControllerEntry(
        "serviceaccount-token-controller",
        _build_token_controller,
        "serviceaccount-token",
        account="",
    ),
    ControllerEntry(
        "statefulset-controller", _factory_without_config(StatefulSetController), "statefulset"
    ),
    ControllerEntry(
        "taint-eviction-controller",
        _factory_without_config(TaintEvictionController),
        account="node-controller",
    ),
    ControllerEntry(
        "token-cleaner-controller",
        _factory_without_config(TokenCleaner),
        "tokencleaner",
        account="token-cleaner",
    ),
    ControllerEntry(
        "ttl-after-finished-controller",
        _factory_without_config(TTLAfterFinishedController),
        "ttl-after-finished",
    ),
    ControllerEntry(
        "validatingadmissionpolicy-status-controller",
        _factory_without_config(PolicyStatusController),
        workers=1,
    ),
    ControllerEntry(
        "volume-hold-controller",
        lambda _, clock: (
            pvc_hold_expiry.HoldExpiryController(clock.monotonic),
            pvc_hold_expiry.DirectorySwitchController(),
        ),
        workers=1,
    ),
    ControllerEntry(
        "volumeattributesclass-protection-controller",
        _factory_without_config(protection.AttributesClassProtection),
        workers=1,
    ),
)


def select_controllers(words: Iterable[str]) -> list[ControllerEntry]:
    """Return the controllers that the items of `--controllers` enable.

    `*` enables all, `foo` enables foo, and `-foo` disables foo. As upstream, the first item that
    names a controller decides.

    Raises ValueError if an item names an unknown controller.
    """
    names = {row.alias or row.name: row.name for row in CONTROLLERS}
    said: dict[str, bool] = {}
    for word in words:
        given = word.removeprefix("-")
        name = names.get(given, given)
        if word != "*" and name not in names.values():
            raise ValueError(f'"{given}" is not in the list of known controllers')
        said.setdefault(name, word == given)
    others = said.get("*", False)
    return [row for row in CONTROLLERS if said.get(row.name, others)]
