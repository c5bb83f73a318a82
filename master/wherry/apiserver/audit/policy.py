"""`AuditPolicy` of audit.k8s.io/v1: the first rule that matches a request sets its audit level.

Pure.

Source: apiserver `audit/policy`, `apis/audit/validation`.
"""

from typing import Annotated, Any, Final, Literal

import msgspec

from wherry.apiserver.verbs import RequestAttributes, User

Stage = Literal["RequestReceived", "ResponseStarted", "ResponseComplete", "Panic"]


class _StrictStruct(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The base of audit Policy structs, which reject unknown fields.

    A misspelled field would otherwise make its rule match more requests.
    """


class GroupResources(_StrictStruct, frozen=True):
    """The resources of one API group in an audit rule; empty `resources` means all of them."""

    group: str = ""
    resources: frozenset[str] = frozenset()
    resource_names: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        if "/" in self.group:
            raise ValueError("a group has no version")
        if self.resource_names and not self.resources:
            raise ValueError("using resourceNames requires at least one resource")

    def matches(self, attributes: RequestAttributes) -> bool:
        """Tell whether the request's group, resource and object name match this entry."""
        if self.group not in (attributes.group, "*"):
            return False
        if self.resource_names and attributes.name not in self.resource_names:
            return False
        plural = attributes.resource
        part = attributes.subresource
        names = ("*", f"{plural}/*", *((f"{plural}/{part}", f"*/{part}") if part else (plural,)))
        return not self.resources or not self.resources.isdisjoint(names)


class AuditRule(_StrictStruct, frozen=True):
    """An audit policy rule: the level for the requests it matches; an empty list matches all."""

    level: Literal["None", "Metadata", "Request", "RequestResponse"]
    users: frozenset[str] = frozenset()
    user_groups: frozenset[str] = frozenset()
    verbs: frozenset[str] = frozenset()
    resources: tuple[GroupResources, ...] = ()
    namespaces: frozenset[str] = frozenset()
    urls: tuple[str, ...] = msgspec.field(default=(), name="nonResourceURLs")
    omit_stages: frozenset[Stage] = frozenset()
    omit_managed_fields: bool | None = None

    def __post_init__(self) -> None:
        if self.urls and (self.resources or self.namespaces):
            raise ValueError("rules cannot apply to both regular resources and non-resource URLs")
        for url in self.urls:
            if url != "*" and not url.startswith("/"):
                raise ValueError("non-resource URL rules must begin with a '/' character")
            if "*" in url[:-1]:
                raise ValueError("non-resource URL wildcards '*' must be the final character")

    def matches(self, user: User, attributes: RequestAttributes) -> bool:
        """Tell whether the request's user, verb, and resource or URL match the audit rule."""
        if (
            (self.users and user.name not in self.users)
            or (self.user_groups and self.user_groups.isdisjoint(user.groups))
            or (self.verbs and attributes.verb not in self.verbs)
        ):
            return False
        if self.urls:
            return bool(attributes.path) and any(
                attributes.path.startswith(url[:-1])
                if url.endswith("*")
                else attributes.path == url
                for url in self.urls
            )
        if attributes.path:
            return not (self.namespaces or self.resources)
        if self.namespaces and attributes.namespace not in self.namespaces:
            return False
        return not self.resources or any(each.matches(attributes) for each in self.resources)


class AuditPolicy(_StrictStruct, frozen=True):
    """An audit Policy, as read from `--audit-policy-file`."""

    api_version: Literal["audit.k8s.io/v1"]
    kind: Literal["Policy"]
    rules: Annotated[tuple[AuditRule, ...], msgspec.Meta(min_length=1)]
    omit_stages: frozenset[Stage] = frozenset()
    omit_managed_fields: bool = False
    metadata: Any = None

    def find_rule(
        self, user: User, attributes: RequestAttributes, stage: Stage
    ) -> AuditRule | None:
        """Return the audit rule that logs this stage of a request; None if it is not logged."""
        if stage not in self.omit_stages:
            for rule in self.rules:
                if rule.matches(user, attributes):
                    return None if rule.level == "None" or stage in rule.omit_stages else rule
        return None


DEFAULT: Final = AuditPolicy(
    "audit.k8s.io/v1", "Policy", (AuditRule("Metadata"),), frozenset({"RequestReceived"})
)
