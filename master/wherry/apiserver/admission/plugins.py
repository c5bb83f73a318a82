"""The admission plugins by name, in kube-apiserver's order, and which of them run."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final, Literal

from wherry.api import Object
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.apiserver.admission.builtin import certificates, defaulting_plugins, storage
from wherry.apiserver.admission.builtin.claim_status_access import ClaimStatusAccess
from wherry.apiserver.admission.builtin.device_access import DeviceAdminAccess
from wherry.apiserver.admission.builtin.escalation import PrivilegeEscalation
from wherry.apiserver.admission.builtin.event_rate import EventRateLimit
from wherry.apiserver.admission.builtin.external_ips import (
    ClusterPortProtection,
    DenyServiceExternalIPs,
)
from wherry.apiserver.admission.builtin.k3s_setting_warnings import NoEffectWarnings
from wherry.apiserver.admission.builtin.limits import LimitRanger
from wherry.apiserver.admission.builtin.namespace_fence import FencedPods, NamespaceFence
from wherry.apiserver.admission.builtin.namespace_lifecycle import NamespaceLifecycle
from wherry.apiserver.admission.builtin.node_restriction import NodeRestriction
from wherry.apiserver.admission.builtin.object_size_limits import ObjectBounds
from wherry.apiserver.admission.builtin.owner_references import OwnerReferencesPermissionEnforcement
from wherry.apiserver.admission.builtin.pod_resize import PodResizeValidator
from wherry.apiserver.admission.builtin.priority import Priority, SystemPriorityClasses
from wherry.apiserver.admission.builtin.pull_images import AlwaysPullImages
from wherry.apiserver.admission.builtin.quota import ResourceQuota
from wherry.apiserver.admission.builtin.runtime_class import RuntimeClass
from wherry.apiserver.admission.builtin.service_account import ServiceAccount
from wherry.apiserver.admission.chain import AdmissionChain, AdmissionPlugin
from wherry.apiserver.admission.config import AdmissionConfig
from wherry.apiserver.admission.pod_security.plugin import PodSecurity
from wherry.apiserver.admission.policy.mutating import MutatingAdmissionPolicy
from wherry.apiserver.admission.policy.params import ParamAccess
from wherry.apiserver.admission.policy.validating import ValidatingAdmissionPolicy
from wherry.apiserver.admission.webhook.plugins import (
    MutatingAdmissionWebhook,
    ValidatingAdmissionWebhook,
)
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient


@dataclass(frozen=True, slots=True)
class PluginDependencies:
    """The dependencies of a plugin; `configuration` is its part of the AdmissionConfiguration."""

    clock: Clock
    rng: Random
    outbound: OutboundClient
    configuration: Object | None


@dataclass(frozen=True, slots=True)
class PluginRegistration:
    """A row of the admission plugin table: name, factory, and whether it is on by default.

    A plugin whose `default` is "always" cannot be disabled.
    """

    name: str
    make: Callable[[PluginDependencies], AdmissionPlugin]
    default: Literal["on", "off", "always"] = "on"
    configurable: bool = False


ROWS: Final = (
    PluginRegistration("PrivilegeEscalation", lambda _: PrivilegeEscalation(), "always"),
    PluginRegistration("PolicyParamAccess", lambda _: ParamAccess(), "always"),
    PluginRegistration("DeviceAdminAccess", lambda _: DeviceAdminAccess(), "always"),
    PluginRegistration("ClaimStatusAccess", lambda _: ClaimStatusAccess(), "always"),
    PluginRegistration("SystemPriorityClasses", lambda _: SystemPriorityClasses(), "always"),
    PluginRegistration("ObjectBounds", lambda _: ObjectBounds(), "always"),
    PluginRegistration("NamespaceLifecycle", lambda _: NamespaceLifecycle()),
    PluginRegistration("LimitRanger", lambda _: LimitRanger()),
    PluginRegistration("ServiceAccount", lambda s: ServiceAccount(s.rng)),
    PluginRegistration("NodeRestriction", lambda _: NodeRestriction()),
    PluginRegistration(
        "TaintNodesByCondition", lambda _: defaulting_plugins.TaintNodesByCondition()
    ),
    PluginRegistration("AlwaysPullImages", lambda _: AlwaysPullImages(), "off"),
    PluginRegistration("PodSecurity", lambda s: PodSecurity(s.configuration), configurable=True),
    PluginRegistration("Priority", lambda _: Priority()),
    PluginRegistration(
        "DefaultTolerationSeconds", lambda _: defaulting_plugins.DefaultTolerationSeconds()
    ),
    PluginRegistration(
        "EventRateLimit",
        lambda s: EventRateLimit(s.configuration, s.clock),
        "off",
        configurable=True,
    ),
    PluginRegistration("DefaultStorageClass", lambda _: storage.DefaultStorageClass()),
    PluginRegistration(
        "StorageObjectInUseProtection", lambda _: storage.StorageObjectInUseProtection()
    ),
    PluginRegistration(
        "OwnerReferencesPermissionEnforcement",
        lambda _: OwnerReferencesPermissionEnforcement(),
        "off",
    ),
    PluginRegistration(
        "PersistentVolumeClaimResize", lambda _: storage.PersistentVolumeClaimResize()
    ),
    PluginRegistration("RuntimeClass", lambda _: RuntimeClass()),
    PluginRegistration("CertificateApproval", lambda _: certificates.CertificateApproval()),
    PluginRegistration("CertificateSigning", lambda _: certificates.CertificateSigning()),
    PluginRegistration(
        "PodCertificateSigning", lambda _: certificates.PodCertificateSigning(), "always"
    ),
    PluginRegistration(
        "ClusterTrustBundleAttest", lambda _: certificates.ClusterTrustBundleAttest()
    ),
    PluginRegistration(
        "CertificateSubjectRestriction", lambda _: certificates.CertificateSubjectRestriction()
    ),
    PluginRegistration("DefaultIngressClass", lambda _: defaulting_plugins.DefaultIngressClass()),
    PluginRegistration("DenyServiceExternalIPs", lambda _: DenyServiceExternalIPs(), "off"),
    PluginRegistration("PodTopologyLabels", lambda _: defaulting_plugins.PodTopologyLabels()),
    PluginRegistration("PodResizeValidator", lambda _: PodResizeValidator()),
    PluginRegistration("NamespaceFence", lambda _: NamespaceFence(), "always"),
    PluginRegistration("FencedPods", lambda _: FencedPods(), "always"),
    PluginRegistration("ClusterPorts", lambda _: ClusterPortProtection(), "always"),
    PluginRegistration("MutatingAdmissionPolicy", lambda _: MutatingAdmissionPolicy()),
    PluginRegistration(
        "MutatingAdmissionWebhook", lambda s: MutatingAdmissionWebhook(s.outbound, s.rng)
    ),
    PluginRegistration(
        "CertificateRequests", lambda _: certificates.CertificateRequester(), "always"
    ),
    PluginRegistration("ValidatingAdmissionPolicy", lambda _: ValidatingAdmissionPolicy()),
    PluginRegistration(
        "ValidatingAdmissionWebhook", lambda s: ValidatingAdmissionWebhook(s.outbound, s.rng)
    ),
    PluginRegistration("NoEffectWarnings", lambda _: NoEffectWarnings()),
    PluginRegistration(
        "ResourceQuota", lambda s: ResourceQuota(s.clock, s.configuration), configurable=True
    ),
)


def build_chain(
    config: AdmissionConfig, clock: Clock, rng: Random, outbound: OutboundClient
) -> AdmissionChain:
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
    return AdmissionChain(
        [
            row.make(PluginDependencies(clock, rng, outbound, config.configurations.get(row.name)))
            for row in ROWS
            if row.name in config.enable
            or (row.default != "off" and row.name not in config.disable)
        ]
    )
