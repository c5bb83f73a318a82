"""Converts security contexts to the privileges of one container. Pure."""

from typing import Final, TypeVar

from wherry.agent.runtime.config import SecurityConfig, SeLinuxLabel
from wherry.agent.runtime.interface import Image
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.security_views import Profile, SeLinuxOptions
from wherry.agent.spec.views import Container, Pod

_APPARMOR_ANNOTATION: Final = "container.apparmor.security.beta.kubernetes.io/"
_ANNOTATED: Final = {"runtime/default": "RuntimeDefault", "unconfined": "Unconfined"}

T = TypeVar("T")


def effective_security(
    pod: Pod, container: Container, image: Image, seccomp_default: str, seccomp_root: str = ""
) -> SecurityConfig:
    """Merge the pod's and the container's `securityContext`; the container's fields win.

    Raises:
        ContainerConfigError: runAsNonRoot is set, and the user is root or a name.
    """
    whole = pod.spec.security_context
    own = container.security_context
    user = _container_or_pod_value(own.run_as_user, whole.run_as_user)
    username = ""
    group = _container_or_pod_value(own.run_as_group, whole.run_as_group)
    if _container_or_pod_value(own.run_as_non_root, whole.run_as_non_root) and (
        why := _non_root_violation(user, image)
    ):
        raise ContainerConfigError(f'{why} (pod: "{pod.full_name}", container: {container.name})')
    if user is None and group is not None:  # the runtime takes no group without a user
        user, username = (None, image.username) if image.username else (image.uid or 0, "")
    fs_group = () if whole.fs_group is None else (whole.fs_group,)
    seccomp = (
        _profile_name(own.seccomp_profile or whole.seccomp_profile, seccomp_root) or seccomp_default
    )
    capabilities = own.capabilities
    return SecurityConfig(
        privileged=own.privileged,
        run_as_user=user,
        run_as_username=username,
        run_as_group=group,
        supplemental_groups=(*whole.supplemental_groups, *fs_group),
        strict_groups=whole.supplemental_groups_policy == "Strict",
        readonly_rootfs=own.read_only_root_filesystem,
        no_new_privs=own.allow_privilege_escalation is False and not own.privileged,
        add_capabilities=tuple(capabilities.add) if capabilities else (),
        drop_capabilities=tuple(capabilities.drop) if capabilities else (),
        seccomp="Unconfined" if own.privileged else seccomp,
        apparmor=apparmor_profile(pod, container),
        selinux=selinux_label(own.se_linux_options or whole.se_linux_options),
        unmasked_proc=own.proc_mount == "Unmasked",
    )


def apparmor_profile(pod: Pod, container: Container) -> str:
    """Return the container's AppArmor profile; "" if none is set.

    The container's `securityContext` wins over its annotation, and that over the pod's setting.
    """
    annotated = pod.metadata.annotations.get(_APPARMOR_ANNOTATION + container.name, "")
    return (
        _profile_name(container.security_context.app_armor_profile, "localhost")
        or _ANNOTATED.get(annotated, annotated)
        or _profile_name(pod.spec.security_context.app_armor_profile, "localhost")
    )


def selinux_label(options: SeLinuxOptions | None) -> SeLinuxLabel | None:
    """Convert `seLinuxOptions` to a label for the runtime; return None if no field is set."""
    if options is None or options == SeLinuxOptions():
        return None
    return SeLinuxLabel(options.user, options.role, options.type, options.level)


def _container_or_pod_value(own: T | None, whole: T | None) -> T | None:
    return whole if own is None else own


def _profile_name(profile: Profile | None, root: str) -> str:
    if profile is None:
        return ""
    return f"{root}/{profile.localhost_profile}" if profile.type == "Localhost" else profile.type


def _non_root_violation(user: int | None, image: Image) -> str:
    if user is not None:
        return "" if user else "container's runAsUser breaks non-root policy"
    if image.username and image.uid is None:
        return (
            f"container has runAsNonRoot and image has non-numeric user ({image.username}), "
            "cannot verify user is non-root"
        )
    return "" if image.uid else "container has runAsNonRoot and image will run as root"
