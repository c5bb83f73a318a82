"""Parses the Pod Security labels of a namespace, and the PodSecurityConfiguration. Pure."""

import re
import sys
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

import msgspec

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.objects.fence import is_fenced
from wherry.apiserver.admission.pod_security import checks
from wherry.kinds.rules import fields

PREFIX: Final = "pod-security.kubernetes.io/"
_VERSION: Final = re.compile(r"latest|v1\.(?:0|[1-9][0-9]*)")


class SecurityStandard(NamedTuple):
    """A Pod Security level and the Kubernetes version that defines it, such as `baseline:v1.30`."""

    level: str = "privileged"
    version: str = "latest"

    def __str__(self) -> str:
        return f"{self.level}:{self.version}"

    @property
    def strictness(self) -> int:
        """Return the level's rank: 0 for `privileged`, higher for stricter levels."""
        return checks.LEVELS.index(self.level)

    def find_violations(self, pod: Object) -> dict[str, str]:
        """Return the pod's violations of this standard, as details by reason."""
        minor = sys.maxsize if self.version == "latest" else int(self.version.removeprefix("v1."))
        return checks.find_violations(pod, self.level, minor)


class NamespacePolicy(NamedTuple):
    """A namespace's Pod Security standards for the modes enforce, audit and warn."""

    enforce: SecurityStandard = SecurityStandard()
    audit: SecurityStandard = SecurityStandard()
    warn: SecurityStandard = SecurityStandard()


def read_policy(
    labels: Mapping[str, str], defaults: NamespacePolicy
) -> tuple[NamespacePolicy, list[Cause]]:
    """Return the Pod Security policy in a namespace's labels, and the errors in those labels.

    An unknown level counts as `restricted` for enforce, and as `privileged` for audit and warn.
    Without a `warn` label the enforced level also warns, so that a Deployment's author learns that
    its pods will be refused. A fenced namespace enforces at least `baseline`.
    """
    wrong: list[Cause] = []
    standards = []
    for mode, default in zip(NamespacePolicy._fields, defaults, strict=True):
        key = PREFIX + mode
        level = labels.get(key, default.level)
        version = labels.get(f"{key}-version", default.version)
        if level not in checks.LEVELS:
            detail = f"must be one of {', '.join(checks.LEVELS)}"
            wrong.append(fields.invalid(f"metadata.labels[{key}]", level, detail))
            level = "restricted" if mode == "enforce" else "privileged"
        if not _VERSION.fullmatch(version):
            detail = 'must be "latest" or "v1.x"'
            wrong.append(fields.invalid(f"metadata.labels[{key}-version]", version, detail))
            version = "latest"
        standards.append(SecurityStandard(level, version))
    enforce, audit, warn = standards
    chosen = labels.get(f"{PREFIX}enforce") == enforce.level
    if is_fenced(labels) and not enforce.strictness:
        enforce = SecurityStandard("baseline")
        chosen = True
    follows = chosen and f"{PREFIX}warn" not in labels
    if follows and enforce.strictness > warn.strictness:
        warn = (
            SecurityStandard(enforce.level, warn.version)
            if f"{PREFIX}warn-version" in labels
            else enforce
        )
    return NamespacePolicy(enforce, audit, warn), wrong


class Exemptions(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The users, namespaces and RuntimeClasses that are exempt from Pod Security checks."""

    usernames: tuple[str, ...] = ()
    namespaces: tuple[str, ...] = ()
    runtime_classes: tuple[str, ...] = ()


_Label = Literal["enforce", "enforce-version", "audit", "audit-version", "warn", "warn-version"]


class PodSecurityConfiguration(
    msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True
):
    """A PodSecurityConfiguration."""

    api_version: str = ""
    kind: Literal["PodSecurityConfiguration"] = "PodSecurityConfiguration"
    defaults: dict[_Label, str] = {}
    exemptions: Exemptions = Exemptions()

    def __post_init__(self) -> None:
        self.default_policy()

    def default_policy(self) -> NamespacePolicy:
        """Return the default Pod Security policy, for a namespace without Pod Security labels."""
        labels = {PREFIX + key: value for key, value in self.defaults.items() if value}
        policy, wrong = read_policy({f"{PREFIX}warn": "privileged"} | labels, NamespacePolicy())
        if wrong:
            raise ValueError(f"defaults: {wrong[0].message}")
        return policy
