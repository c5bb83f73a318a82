"""Whether and when an ended container restarts: policies, rules and CrashLoopBackOff. Pure.

A crashed container waits before its restart:

    attempt             0    1     2      3      ...
    waits before start  -    0 s   10 s   20 s   ... doubling to 300 s

A container that ran for more than ten minutes begins again at 0. Each attempt has the wait of the
next one in an annotation (`ContainerRecord.backoff_s`), so a restarted agent continues the same
back-off. Source: client-go's `flowcontrol.Backoff` as the kubelet uses it.

The action RestartAllContainers begins a new *round* of the pod in the same sandbox. Each container
has the number of its round in an annotation, so no state is needed besides the runtime's:

    init (round 0) exited 0, a (0) running, b (0) exited 42 and matches   the pod's round is 1
    a is of an earlier round                                              it is killed
    init (1) runs, then a (1) and b (1)                                   b's old exit is ignored
"""

from typing import Final

from wherry.agent.pod.lifecycle.sync_types import PodSnapshot
from wherry.agent.runtime.interface import ContainerRecord, ContainerState, RuntimePod
from wherry.agent.spec.views import Container, Pod

RESTART_ALL: Final = "RestartAllContainers"
FIRST_BACKOFF_S: Final = 10.0
MAX_BACKOFF_S: Final = 300.0
RESET_AFTER_S: Final = 600.0
"""After a run of this length the next crash counts as the first."""
LOST_REASON: Final = "Unknown"
"""containerd's reason for a container whose end it did not see, as after a reboot: that is no
crash.
"""


def restart_rule_action(container: Container, record: ContainerRecord) -> str:
    """Return the action of the first `restartPolicyRules` entry matching the exit code, or ""."""
    for rule in container.restart_policy_rules if record.state is ContainerState.EXITED else ():
        is_listed = record.exit_code in rule.exit_codes.values
        matches = is_listed if rule.exit_codes.operator == "In" else not is_listed
        if matches:
            return rule.action
    return ""


def will_restart(pod: Pod, record: ContainerRecord) -> bool:
    """Tell whether an exited container is to be restarted.

    Its `restartPolicyRules` decide first, then its own `restartPolicy`, then the pod's.
    """
    container = pod.container(record.name)
    if container is None or container in pod.spec.ephemeral_containers:
        return False
    if record.exit_code == 0 and not container.is_sidecar and container in pod.spec.init_containers:
        return False
    policy = container.restart_policy or pod.spec.restart_policy
    by_policy = policy == "Always" or (policy == "OnFailure" and record.exit_code != 0)
    return by_policy or bool(restart_rule_action(container, record))


def can_restart_all(pod: Pod) -> bool:
    """Tell whether a container has a rule with the action RestartAllContainers."""
    containers = (*pod.spec.init_containers, *pod.spec.containers)
    return any(rule.action == RESTART_ALL for c in containers for rule in c.restart_policy_rules)


def restart_all_count(pod: Pod, runtime: RuntimePod) -> int:
    """Return how often RestartAllContainers has been triggered, a pending restart included."""
    found = 0
    for record in runtime.containers:
        container = pod.container(record.name)
        count = record.restart_all_count
        if container is not None and restart_rule_action(container, record) == RESTART_ALL:
            count += 1  # this exit triggers the next one
        found = max(found, count)
    return found


def predates_restart_all(pod: Pod, runtime: RuntimePod, record: ContainerRecord) -> bool:
    """Tell whether an init or app container predates the pod's last RestartAllContainers."""
    if not can_restart_all(pod) or pod.container(record.name) in pod.spec.ephemeral_containers:
        return False
    return record.restart_all_count < restart_all_count(pod, runtime)


def restart_at(record: ContainerRecord, snapshot: PodSnapshot) -> float:
    """Return when the next attempt of a container that has ended may start.

    The kubelet decides on a restart when a probe fails, while the container still runs, so it
    counts the back-off from the end of the attempt before. With a back-off of 20 s, a container
    that fails its liveness probe after a minute restarts at once.
    """
    now = snapshot.now
    if record.id in snapshot.unhealthy:
        attempts = snapshot.runtime.attempts(record.name)  # the newest first
        if len(attempts) > 1 and record.finished_at - attempts[1].finished_at >= record.backoff_s:
            return now
    if record.finished_at > now + MAX_BACKOFF_S:  # the clock has been set back since
        return now
    return record.finished_at + (0.0 if _should_reset_backoff(record) else record.backoff_s)


def next_backoff_s(record: ContainerRecord | None) -> float:
    """Return the CrashLoopBackOff delay to store on the container that succeeds `record`.

    The delay applies if that successor crashes too. It is 0 if `record` is None.
    """
    if record is None:
        return 0.0
    if _should_reset_backoff(record) or not record.backoff_s:
        return FIRST_BACKOFF_S
    return min(record.backoff_s * 2, MAX_BACKOFF_S)


def _should_reset_backoff(record: ContainerRecord) -> bool:
    return record.finished_at - record.created_at > RESET_AFTER_S or record.reason == LOST_REASON
