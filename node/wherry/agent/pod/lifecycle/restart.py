"""Whether a container that has ended is started again: restart policies and restart rules. Pure.

The action RestartAllContainers begins a new *round* of the pod in the same sandbox. Each container
has the number of its round in an annotation, so no state is needed besides the runtime's:

    init (round 0) exited 0, a (0) running, b (0) exited 42 and matches    the pod's round is 1
    a is of an earlier round                                               it is killed
    init (1) runs, then a (1) and b (1)                                    b's old exit counts no more
"""

from typing import Final

from wherry.agent.runtime.interface import ContainerRecord, ContainerState, RuntimePod
from wherry.agent.spec.views import Container, Pod

RESTART_ALL: Final = "RestartAllContainers"


def rule_action(container: Container, record: ContainerRecord) -> str:
    """Return the action of the first rule that matches the container's end, "" if none does."""
    for rule in container.restart_policy_rules if record.state is ContainerState.EXITED else ():
        if (record.exit_code in rule.exit_codes.values) == (rule.exit_codes.operator == "In"):
            return rule.action
    return ""


def will_restart(pod: Pod, record: ContainerRecord) -> bool:
    """Tell whether its rules, else its policy, else the pod's policy restart an ended container."""
    container = pod.container(record.name)
    if container is None or container in pod.spec.ephemeral_containers:
        return False
    if record.exit_code == 0 and not container.sidecar and container in pod.spec.init_containers:
        return False
    policy = container.restart_policy or pod.spec.restart_policy
    by_policy = policy == "Always" or (policy == "OnFailure" and record.exit_code != 0)
    return by_policy or bool(rule_action(container, record))


def can_restart_all(pod: Pod) -> bool:
    """Tell whether a container has a rule with the action RestartAllContainers."""
    containers = (*pod.spec.init_containers, *pod.spec.containers)
    return any(rule.action == RESTART_ALL for c in containers for rule in c.restart_policy_rules)


def current_round(pod: Pod, runtime: RuntimePod) -> int:
    """Return how often all containers of the pod have been restarted, or are to be."""
    found = 0
    for record in runtime.containers:
        container = pod.container(record.name)
        asks = container is not None and rule_action(container, record) == RESTART_ALL
        found = max(found, record.round + asks)
    return found


def superseded(pod: Pod, runtime: RuntimePod, record: ContainerRecord) -> bool:
    """Tell whether an init or app container is of an earlier round."""
    if not can_restart_all(pod) or pod.container(record.name) in pod.spec.ephemeral_containers:
        return False
    return record.round < current_round(pod, runtime)
