"""`/configz`: the agent's settings under the names of a KubeletConfiguration."""

from wherry.agent.node.agent import Agent
from wherry.agent.node.eviction.thresholds import ThresholdValue
from wherry.agent.node.resource_housekeeping import ResourceSettings
from wherry.agent.resources.allocatable import format_quantities
from wherry.agent.server.access import ALLOWED_S, AUTHENTICATED_S, REFUSED_S
from wherry.api import Json
from wherry.api.quantity import format_bytes


async def configz(agent: Agent, resources: ResourceSettings | None) -> Json:
    """Return the JSON of `/configz`; `resources` is None for a hollow node."""
    identity = agent.config.identity
    pods = agent.config.settings
    cached = {"cacheAuthorizedTTL": f"{ALLOWED_S}s", "cacheUnauthorizedTTL": f"{REFUSED_S}s"}
    config = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "port": identity.port,
        "maxPods": identity.max_pods,
        "clusterDNS": pods.cluster_dns,
        "clusterDomain": pods.cluster_domain,
        "podLogsDir": pods.log_root,
        "cgroupRoot": pods.cgroup_root,
        "cgroupDriver": await agent.runtime.cgroup_driver(),
        "cgroupsPerQOS": True,
        "seccompDefault": pods.seccomp_default == "RuntimeDefault",
        "singleProcessOOMKill": not pods.oom_group,
        "allowedUnsafeSysctls": pods.allowed_unsafe_sysctls,
        "authentication": {
            "anonymous": {"enabled": False},
            "webhook": {"enabled": True, "cacheTTL": f"{AUTHENTICATED_S}s"},
        },
        "authorization": {"mode": "Webhook", "webhook": cached},
    }
    return {
        "kubeletconfig": config | (_resource_settings_json(agent, resources) if resources else {})
    }


def _resource_settings_json(agent: Agent, settings: ResourceSettings) -> Json:
    eviction = settings.eviction
    images = settings.images
    disk = agent.machine.disk()
    hard = [t for t in eviction.thresholds if t.grace_s is None]
    soft = [t for t in eviction.thresholds if t.grace_s is not None]

    def format_threshold(signal: str, value: ThresholdValue) -> str:
        """Return the threshold's percentage or its cap, whichever applies to the node's disk."""
        size = (disk.inodes if signal.endswith("inodesFree") else disk.bytes).capacity
        capped = value.percent is None or value.absolute_value(size) == value.quantity
        return format_bytes(value.quantity or 0) if capped else f"{value.percent:g}%"

    return {
        "systemReserved": format_quantities(settings.system_reserved),
        "kubeReserved": format_quantities(settings.kube_reserved),
        "enforceNodeAllocatable": ["pods"],
        "podPidsLimit": settings.pod_pids or -1,
        "memorySwap": {"swapBehavior": settings.swap_behavior},
        "evictionHard": {t.signal: format_threshold(t.signal, t.least) for t in hard},
        "evictionSoft": {t.signal: format_threshold(t.signal, t.least) for t in soft},
        "evictionSoftGracePeriod": {t.signal: f"{t.grace_s:.0f}s" for t in soft},
        "evictionMinimumReclaim": {
            t.signal: format_threshold(t.signal, t.reclaim) for t in hard + soft
        },
        "evictionMaxPodGracePeriod": eviction.most_grace_s,
        "evictionPressureTransitionPeriod": f"{eviction.transition_s:.0f}s",
        "imageGCHighThresholdPercent": images.high_percent,
        "imageGCLowThresholdPercent": images.low_percent,
        "imageMinimumGCAge": f"{images.least_age_s:.0f}s",
        "imageMaximumGCAge": f"{images.most_age_s:.0f}s",
        "containerLogMaxSize": format_bytes(settings.log_bytes),
        "containerLogMaxFiles": settings.log_files,
    }
