"""The changes of a pod that its worker must act on at once. Pure."""

from collections.abc import Mapping

from wherry.agent.spec.views import Pod


def ends_sooner(old: Pod, new: Pod | None) -> bool:
    """Tell whether a new request should interrupt the present action."""
    if new is None:
        return True
    if new.metadata.deleting and not old.metadata.deleting:
        return True
    before, now = (p.metadata.deletion_grace_period_seconds for p in (old, new))
    return before is not None and now is not None and now < before


def only_status(old: Pod | None, new: Pod | None) -> bool:
    """Tell whether a change asks nothing of the runtime, as when a written status comes back."""
    return (
        old is not None and new is not None and old.spec == new.spec and not new.metadata.deleting
    )


def other_images(old: Pod, new: Pod) -> list[str]:
    """Return the containers whose image is another than it was."""
    before = {c.name: c.image for c in (*old.spec.containers, *old.spec.init_containers)}
    now = (*new.spec.containers, *new.spec.init_containers)
    return [c.name for c in now if before.get(c.name, c.image) != c.image]


def volatile(pod: Pod) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return what the downward API shows and users may change."""
    return pod.metadata.labels, pod.metadata.annotations
