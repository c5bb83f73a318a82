"""The admission plugins by name, in kube-apiserver's order, and which of them run."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final, Literal

from wherry.api import Object
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.apiserver.admission.builtin import certificates, defaults, storage
from wherry.apiserver.admission.builtin.bounds import ObjectBounds
from wherry.apiserver.admission.builtin.device_access import DeviceAdminAccess
from wherry.apiserver.admission.builtin.escalation import PrivilegeEscalation
from wherry.apiserver.admission.builtin.event_rate import EventRateLimit
from wherry.apiserver.admission.builtin.external_ips import ClusterPorts, DenyServiceExternalIPs
from wherry.apiserver.admission.builtin.fence import NamespaceFence
from wherry.apiserver.admission.builtin.limits import LimitRanger
from wherry.apiserver.admission.builtin.namespace_lifecycle import NamespaceLifecycle
from wherry.apiserver.admission.builtin.no_effect import NoEffectWarnings
from wherry.apiserver.admission.builtin.node_restriction import NodeRestriction
from wherry.apiserver.admission.builtin.owner_references import OwnerReferencesPermissionEnforcement
from wherry.apiserver.admission.builtin.priority import Priority, SystemPriorityClasses
from wherry.apiserver.admission.builtin.pull_images import AlwaysPullImages
from wherry.apiserver.admission.builtin.quota import ResourceQuota
from wherry.apiserver.admission.builtin.runtime_class import RuntimeClass
from wherry.apiserver.admission.builtin.service_account import ServiceAccount
from wherry.apiserver.admission.chain import Chain, Plugin
from wherry.apiserver.admission.config import AdmissionConfig
from wherry.apiserver.admission.pod_security.plugin import PodSecurity
from wherry.apiserver.admission.policy.mutating import MutatingAdmissionPolicy
from wherry.apiserver.admission.policy.params import ParamAccess
from wherry.apiserver.admission.policy.validating import ValidatingAdmissionPolicy
from wherry.apiserver.admission.webhook.plugins import (
    MutatingAdmissionWebhook,
    ValidatingAdmissionWebhook,
)
from wherry.apiserver.tunnel.outbound import Outbound


@dataclass(frozen=True, slots=True)
class Setup:
    """The dependencies of a plugin; `configuration` is its part of the AdmissionConfiguration."""

    clock: Clock
    rng: Random
    outbound: Outbound
    configuration: Object | None


@dataclass(frozen=True, slots=True)
class Row:
    """A row of the admission plugin table: name, factory, and whether it is on by default.

    A plugin whose `default` is "always" cannot be disabled.
    """

    name: str
    make: Callable[[Setup], Plugin]
    default: Literal["on", "off", "always"] = "on"
    configurable: bool = False


ROWS: Final = (
    Row("PrivilegeEscalation", lambda _: PrivilegeEscalation(), "always"),
    Row("PolicyParamAccess", lambda _: ParamAccess(), "always"),
    Row("DeviceAdminAccess", lambda _: DeviceAdminAccess(), "always"),
    Row("SystemPriorityClasses", lambda _: SystemPriorityClasses(), "always"),
    Row("ObjectBounds", lambda _: ObjectBounds(), "always"),
    Row("NamespaceLifecycle", lambda _: NamespaceLifecycle()),
    Row("LimitRanger", lambda _: LimitRanger()),
    Row("ServiceAccount", lambda s: ServiceAccount(s.rng)),
    Row("NodeRestriction", lambda _: NodeRestriction()),
    Row("TaintNodesByCondition", lambda _: defaults.TaintNodesByCondition()),
    Row("AlwaysPullImages", lambda _: AlwaysPullImages(), "off"),
    Row("PodSecurity", lambda s: PodSecurity(s.configuration), configurable=True),
    Row("Priority", lambda _: Priority()),
    Row("DefaultTolerationSeconds", lambda _: defaults.DefaultTolerationSeconds()),
    Row(
        "EventRateLimit",
        lambda s: EventRateLimit(s.configuration, s.clock),
        "off",
        configurable=True,
    ),
    Row("DefaultStorageClass", lambda _: storage.DefaultStorageClass()),
    Row("StorageObjectInUseProtection", lambda _: storage.StorageObjectInUseProtection()),
    Row(
        "OwnerReferencesPermissionEnforcement",
        lambda _: OwnerReferencesPermissionEnforcement(),
        "off",
    ),
    Row("PersistentVolumeClaimResize", lambda _: storage.PersistentVolumeClaimResize()),
    Row("RuntimeClass", lambda _: RuntimeClass()),
    Row("CertificateApproval", lambda _: certificates.CertificateApproval()),
    Row("CertificateSigning", lambda _: certificates.CertificateSigning()),
    Row("PodCertificateSigning", lambda _: certificates.PodCertificateSigning(), "always"),
    Row("ClusterTrustBundleAttest", lambda _: certificates.ClusterTrustBundleAttest()),
    Row("CertificateSubjectRestriction", lambda _: certificates.CertificateSubjectRestriction()),
    Row("DefaultIngressClass", lambda _: defaults.DefaultIngressClass()),
    Row("DenyServiceExternalIPs", lambda _: DenyServiceExternalIPs(), "off"),
    Row("NamespaceFence", lambda _: NamespaceFence(), "always"),
    Row("ClusterPorts", lambda _: ClusterPorts(), "always"),
    Row("MutatingAdmissionPolicy", lambda _: MutatingAdmissionPolicy()),
    Row("MutatingAdmissionWebhook", lambda s: MutatingAdmissionWebhook(s.outbound, s.rng)),
    Row("CertificateRequests", lambda _: certificates.CertificateRequests(), "always"),
    Row("ValidatingAdmissionPolicy", lambda _: ValidatingAdmissionPolicy()),
    Row("ValidatingAdmissionWebhook", lambda s: ValidatingAdmissionWebhook(s.outbound, s.rng)),
    Row("NoEffectWarnings", lambda _: NoEffectWarnings()),
    Row("ResourceQuota", lambda s: ResourceQuota(s.clock, s.configuration), configurable=True),
)


def build_chain(config: AdmissionConfig, clock: Clock, rng: Random, outbound: Outbound) -> Chain:
    """Return the chain of the admission plugins that `config` leaves enabled.

    Raises:
        ConfigError: a name is unknown or in both flags, or a plugin refuses its configuration.
    """
    names = {row.name for row in ROWS if row.default != "always"}
    for flag, given in (("enable", config.enable), ("disable", config.disable)):
        if unknown := given - names:
            raise ConfigError(
                f"--{flag}-admission-plugins: plugin {min(unknown)!r} is unknown; "
                f"the plugins are {', '.join(sorted(names))}"
            )
    if both := config.enable & config.disable:
        raise ConfigError(f"admission plugin {min(both)} is both enabled and disabled")
    if unused := config.configurations.keys() - {row.name for row in ROWS if row.configurable}:
        raise ConfigError(
            f"--admission-control-config-file: {min(unused)!r} takes no configuration"
        )
    return Chain(
        [
            row.make(Setup(clock, rng, outbound, config.configurations.get(row.name)))
            for row in ROWS
            if row.name in config.enable
            or (row.default != "off" and row.name not in config.disable)
        ]
    )
