"""The keys of a service that describe its process: command, health, limits, privileges. Pure."""

import math
import re
from collections.abc import Iterable
from typing import Final

from wherry.api.duration import parse_duration
from wherry.stack.model import Keys, Object, present
from wherry.stack.names import is_label

_PULL_POLICIES: Final = {
    "always": "Always",
    "never": "Never",
    "missing": "IfNotPresent",
    "if_not_present": "IfNotPresent",
}
_REFUSED: Final = {
    "use_api_socket": "nodes run no Docker daemon",
    "provider": "providers are plugins of Docker's command line",
    "models": "nodes have no Docker Model Runner",
    "gpus": "a GPU needs a device plugin; add its resource to the output of `wherry stack convert`",
    "volumes_from": "pods cannot borrow mounts; list the volumes in this service too",
}


def seconds(keys: Keys, key: str, default: int = 0) -> int:
    """Return a duration such as `1m30s`, rounded up."""
    text = keys.take(key)
    return default if text is None else math.ceil(parse_duration(text))


def container(service: Keys, name: str) -> Object:
    """Return the container, without mounts and ports."""
    for key, reason in _REFUSED.items():
        if service.take(key):
            service.refuse(key, reason)
    policy = _PULL_POLICIES.get(service.values.get("pull_policy", ""))
    if policy:
        service.take("pull_policy")
    variables = service.take("environment", {})
    return present(
        name=name,
        image=_image(service),
        imagePullPolicy=policy,
        **_command(service),
        workingDir=service.take("working_dir"),
        env=[{"name": k, "value": _literal(v)} for k, v in variables.items() if v is not None],
        stdin=service.take("stdin_open"),
        tty=service.take("tty"),
        readinessProbe=_probe(service.child("healthcheck")),
        resources=_resources(service),
        securityContext=_security(service),
    )


def pod_settings(service: Keys) -> Object:
    """Return the fields of the pod that concern its process."""
    sysctls = [{"name": k, "value": str(v)} for k, v in service.take("sysctls", {}).items()]
    if sysctls:
        service.note("sysctls", "nodes reject unsafe ones without --allowed-unsafe-sysctls")
    groups = [_number(service, "group_add", group) for group in service.take("group_add", ())]
    shared = {}
    for key, field in (("pid", "hostPID"), ("ipc", "hostIPC")):
        if service.values.get(key) == "host":
            service.note(key, "shared with the node")
            shared[field] = True
    if service.take("init") and "hostPID" not in shared:
        shared["shareProcessNamespace"] = True  # the sandbox's process then reaps orphans
    hostname = service.values.get("hostname", "").lower()
    if is_label(hostname):
        service.take("hostname")
    elif hostname:
        service.note("hostname", "other services find this name, but a pod cannot have it")
    return present(
        # A container of Docker has no token, and variables such as REDIS_PORT=tcp://... break images.
        automountServiceAccountToken=False,
        enableServiceLinks=False,
        hostname=hostname if is_label(hostname) else None,
        runtimeClassName=None if service.take("runtime") == "runc" else service.take("runtime"),
        terminationGracePeriodSeconds=seconds(service, "stop_grace_period", 10),
        securityContext=present(sysctls=sysctls, supplementalGroups=groups),
        **shared,
    )


def _image(service: Keys) -> str:
    image: str = service.take("image", "")
    if not image:
        service.refuse("build", "nodes build no images; build and push it, and name it in `image`")
    elif not re.fullmatch(r"\w(\S*\w)?", image):
        service.refuse("image", f"{image!r} is no image name; is a variable not set?")
    elif service.take("build"):
        service.note("build", f"no effect: the nodes pull {image}")
    return image


def _literal(text: str) -> str:
    """Keep the agent from expanding `$(NAME)`."""
    return text.replace("$", "$$")


def _literals(words: Iterable[str]) -> list[str]:
    return [_literal(word) for word in words]


def _command(service: Keys) -> Object:
    entrypoint, command = service.take("entrypoint"), service.take("command")
    if entrypoint == []:  # a pod can replace the image's entry point, but not clear it
        entrypoint, command = command, None
        if not entrypoint:
            service.refuse("entrypoint", "an empty one needs a `command`")
    elif command == [] and not entrypoint:
        service.note("command", "no effect: a pod cannot clear the image's command")
    return {"command": _literals(entrypoint or ()), "args": _literals(command or ())}


def _probe(check: Keys) -> Object | None:
    how, *words = check.values.get("test") or ["NONE"]
    if check.take("disable") or how == "NONE":
        if check.values.get("test") == ["NONE"]:
            check.take("test")
        return None
    check.take("test")
    command = ["/bin/sh", "-c", " ".join(words)] if how == "CMD-SHELL" else words
    return {
        "exec": {"command": _literals(command)},
        "periodSeconds": seconds(check, "interval") or 30,
        "timeoutSeconds": seconds(check, "timeout") or 30,
        "failureThreshold": check.take("retries") or 3,
    }


def _resources(service: Keys) -> Object:
    resources = service.child("deploy").child("resources")
    most, least = resources.child("limits"), resources.child("reservations")
    for key in ("devices", "generic_resources"):
        if least.take(key):
            least.refuse(key, _REFUSED["gpus"])
    cpus, memory = service.take("cpus"), service.take("mem_limit")
    limits = _quantities(most.take("cpus", cpus), most.take("memory", memory))
    reserved = _quantities(
        least.take("cpus"), least.take("memory", service.take("mem_reservation"))
    )
    # Kubernetes would reserve as much as the limit; Docker reserves nothing.
    return present(limits=limits, requests=dict.fromkeys(limits, "0") | reserved)


def _quantities(cpus: str | float | None, memory_bytes: str | int | None) -> dict[str, str]:
    found = {}
    if float(cpus or 0) > 0:
        found["cpu"] = f"{max(round(float(cpus or 0) * 1000), 1)}m"
    if (size := int(memory_bytes or 0)) > 0:
        found["memory"] = str(size) if size % 2**20 else f"{size >> 20}Mi"
    return found


def _number(service: Keys, key: str, name: str | int) -> int:
    if name != "root" and not re.fullmatch(r"[0-9]+", str(name)):
        service.refuse(key, f"a pod needs a number for {name!r}; `id` in the image prints it")
        return 0
    return 0 if name == "root" else int(name)


def _security(service: Keys) -> Object:
    user, _, group = service.take("user", "").partition(":")
    added, dropped = (
        [name.upper().removeprefix("CAP_") for name in service.take(key, ())]
        for key in ("cap_add", "cap_drop")
    )
    if added:
        service.note("cap_add", f"the container gets {', '.join(added)}")
    if service.take("privileged"):
        service.note("privileged", "the container has all rights on its node")
    context = present(
        runAsUser=_number(service, "user", user) if user else None,
        runAsGroup=_number(service, "user", group) if group else None,
        privileged=service.take("privileged"),
        readOnlyRootFilesystem=service.take("read_only"),
        capabilities=present(add=added, drop=dropped),
    )
    for option in service.take("security_opt", ()):
        match re.split("[:=]", option, maxsplit=1):
            case ["no-new-privileges"] | ["no-new-privileges", "true"]:
                context["allowPrivilegeEscalation"] = False
            case ["seccomp" | "apparmor" as module, "unconfined"]:
                field = "seccompProfile" if module == "seccomp" else "appArmorProfile"
                context[field] = {"type": "Unconfined"}
                service.note("security_opt", f"the container runs without {module}")
            case ["apparmor", profile]:
                context["appArmorProfile"] = {"type": "Localhost", "localhostProfile": profile}
            case ["seccomp", _]:
                service.refuse("security_opt", "a seccomp profile must be installed on the nodes")
            case _:
                service.note("security_opt", f"{option} has no effect")
    return context
