"""The agent's views of security contexts. Pure."""

from wherry.api.objects import View


class Profile(View, frozen=True, kw_only=True):
    """A seccomp or AppArmor profile: RuntimeDefault, Unconfined or Localhost."""

    type: str = ""
    localhost_profile: str = ""


class SeLinuxOptions(View, frozen=True, kw_only=True):
    """The parts of an SELinux label."""

    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


class Capabilities(View, frozen=True, kw_only=True):
    """The Linux capabilities to add and drop, named without `CAP_`, or ALL."""

    add: list[str] = []
    drop: list[str] = []


class SecurityContext(View, frozen=True, kw_only=True):
    """A container's `.securityContext`; a field that is None is inherited from the pod."""

    privileged: bool = False
    run_as_user: int | None = None
    run_as_group: int | None = None
    run_as_non_root: bool | None = None
    read_only_root_filesystem: bool = False
    allow_privilege_escalation: bool | None = None
    proc_mount: str = "Default"
    capabilities: Capabilities | None = None
    seccomp_profile: Profile | None = None
    app_armor_profile: Profile | None = None
    se_linux_options: SeLinuxOptions | None = None


class Sysctl(View, frozen=True, kw_only=True):
    """Entry of `.securityContext.sysctls`."""

    name: str = ""
    value: str = ""


class PodSecurityContext(View, frozen=True, kw_only=True):
    """A pod's `.securityContext`."""

    run_as_user: int | None = None
    run_as_group: int | None = None
    run_as_non_root: bool | None = None
    fs_group: int | None = None
    fs_group_change_policy: str = "Always"
    supplemental_groups: list[int] = []
    supplemental_groups_policy: str = "Merge"
    seccomp_profile: Profile | None = None
    app_armor_profile: Profile | None = None
    se_linux_options: SeLinuxOptions | None = None
    sysctls: list[Sysctl] = []
