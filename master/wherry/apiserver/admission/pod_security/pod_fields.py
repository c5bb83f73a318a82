"""Reads a pod or pod template for the Pod Security checks, and formats parts of messages. Pure."""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any

from wherry.api import Object


def get_nested(value: Any, *path: str) -> Any:
    """Return a nested field, None if it is absent."""
    for name in path:
        if value is None:
            break
        value = value.get(name)
    return value


def join_quoted(items: Iterable[object]) -> str:
    """Return the items quoted and joined by commas: `"a", "b"`."""
    return ", ".join(f'"{item}"' for item in items)


def pluralize(noun: str, items: Collection[object]) -> str:
    """Return `noun` for exactly one item, else `noun` with an "s"."""
    return noun if len(items) == 1 else f"{noun}s"


def noun_with_names(noun: str, names: Collection[str]) -> str:
    """Return `noun`, in the plural if needed, and the quoted names: `containers "a", "b"`."""
    return f"{pluralize(noun, names)} {join_quoted(names)}"


@dataclass(frozen=True, slots=True)
class Offenders:
    """The parts of a pod with forbidden values; printed as `pod and container "a"`."""

    pod: bool
    containers: list[str]
    values: list[str]

    def __bool__(self) -> bool:
        return bool(self.values)

    def __str__(self) -> str:
        containers = [noun_with_names("container", self.containers)] if self.containers else []
        return " and ".join(["pod", *containers] if self.pod else containers)


class CheckedPod:
    """A pod or pod template, and the minor version of the Pod Security Standards to check it by."""

    def __init__(self, obj: Object, minor: int) -> None:
        self.minor = minor
        self.spec: Object = obj.get("spec", {})
        self.annotations: dict[str, str] = get_nested(obj, "metadata", "annotations") or {}
        self.containers = all_containers(obj)
        self.on_windows = minor >= 25 and get_nested(self.spec, "os", "name") == "windows"
        """Windows pods are exempt from the checks of Linux settings."""
        self.in_user_namespace = minor >= 35 and self.spec.get("hostUsers") is False
        """With `hostUsers: false`, root in the pod is not root on the node."""

    def find_offenders(self, forbidden: Callable[[Object], Collection[object]]) -> Offenders:
        """Collect the forbidden values that the pod's spec and each container set."""
        of_pod = forbidden(self.spec)
        found = [(each["name"], bad) for each in self.containers if (bad := forbidden(each))]
        values = {*of_pod, *(value for _, bad in found for value in bad)}
        return Offenders(bool(of_pod), [name for name, _ in found], sorted(map(str, values)))

    def offenders_for_field(self, path: str, is_forbidden: Callable[[Any], object]) -> Offenders:
        """Return the pod and containers that set `securityContext.<path>` to a forbidden value."""
        steps = path.split(".")

        def forbidden_values(owner: Object) -> list[object]:
            value = get_nested(owner, "securityContext", *steps)
            return [value] if value is not None and is_forbidden(value) else []

        return self.find_offenders(forbidden_values)

    def containers_failing(self, field: str, passes: Callable[[Any], object] = bool) -> str:
        """Name the containers whose `securityContext.<field>` fails `passes`: `container "a"`.

        Return "" if no container fails, or if the value in the pod's own `securityContext` passes.
        """
        if passes(get_nested(self.spec, "securityContext", field)):
            return ""
        names = [
            c["name"]
            for c in self.containers
            if not passes(get_nested(c, "securityContext", field))
        ]
        return noun_with_names("container", names) if names else ""


def all_containers(obj: Object) -> list[Object]:
    """Return a pod's init containers, regular containers and ephemeral containers."""
    spec = obj.get("spec", {})
    fields = ("initContainers", "containers", "ephemeralContainers")
    return [container for field in fields for container in spec.get(field, ())]
