"""PodSecurity: refuses pods, warns of templates, and checks the labels of namespaces."""

import asyncio
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import ConfigError
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.pod_security.levels import (
    PREFIX,
    NamespacePolicy,
    PodSecurityConfiguration,
    SecurityStandard,
    read_policy,
)
from wherry.apiserver.admission.pod_security.pod_fields import all_containers, get_nested, pluralize
from wherry.apiserver.admission.review import object_name
from wherry.kinds.catalogue import BUILT_IN
from wherry.process.config_file import convert

_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]
_POD: Final = BUILT_IN[kinds.POD]
_TEMPLATE: Final = ("spec", "template")
_POD_AT: Final[dict[Kind, tuple[str, ...]]] = {
    kinds.POD: (),
    kinds.POD_TEMPLATE: ("template",),
    kinds.CRON_JOB: ("spec", "jobTemplate", *_TEMPLATE),
    kinds.DAEMON_SET: _TEMPLATE,
    kinds.DEPLOYMENT: _TEMPLATE,
    kinds.JOB: _TEMPLATE,
    kinds.REPLICA_SET: _TEMPLATE,
    kinds.REPLICATION_CONTROLLER: _TEMPLATE,
    kinds.STATEFUL_SET: _TEMPLATE,
}
_LABELS: Final = frozenset(
    PREFIX + mode + end for mode in NamespacePolicy._fields for end in ("", "-version")
) | {fence.LABEL}
_MAX_PODS: Final = 3000
"""How many existing pods a namespace's new level is tried on."""


class PodSecurity(AdmissionPlugin):
    """Enforces the Pod Security Standards. Raises `ConfigError` if the configuration is wrong."""

    def __init__(self, configuration: Object | None) -> None:
        try:
            given = convert(configuration or {}, PodSecurityConfiguration)
        except ValueError as error:
            raise ConfigError(f"the configuration of PodSecurity: {error}") from error
        self._defaults = given.default_policy()
        self._exempt = given.exemptions

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to writes of Namespaces, pods, ephemeral containers and pod templates."""
        return (
            operation in (AdmissionOperation.CREATE, AdmissionOperation.UPDATE)
            and (kind in _POD_AT or kind == kinds.NAMESPACE)
            and subresource in ("", "ephemeralcontainers")
        )

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Enforce, audit and warn by the namespace's Pod Security levels."""
        resource = attempt.request.resource
        if resource is _NAMESPACE:
            await self._check_namespace(attempt, view)
            return
        pod = get_nested(attempt.object, *_POD_AT[resource.kind])
        if pod is None or (resource is _POD and attempt.old and _has_same_images(pod, attempt.old)):
            return  # labels and finalizers of a pod that is older than the level can still change
        if exemption := self._exemption_reason(attempt, pod):
            attempt.request.add_audit_annotation(f"{PREFIX}exempt", exemption)
            return
        # A creation is guarded by the revision of its namespace; an update has to read it.
        policy = await self._namespace_policy(
            attempt, view, fresh=resource is _POD and bool(attempt.old)
        )
        found = _violations_by_standard(policy, pod)
        if resource is _POD:
            if policy.enforce in found:  # the label may have been relaxed a moment ago
                policy = await self._namespace_policy(attempt, view, fresh=True)
                found = _violations_by_standard(policy, pod)
            attempt.request.add_audit_annotation(f"{PREFIX}enforce-policy", str(policy.enforce))
        if policy.audit in found:
            attempt.request.add_audit_annotation(
                f"{PREFIX}audit-violations", f"would violate {found[policy.audit]}"
            )
        if resource is _POD and policy.enforce in found:
            raise status_errors.forbidden(
                _POD, object_name(attempt), f"violates {found[policy.enforce]}"
            )
        if policy.warn in found:
            attempt.request.add_advisory_warning(f"would violate {found[policy.warn]}")

    def _exemption_reason(self, attempt: AdmissionAttempt, pod: Object) -> str:
        if attempt.request.namespace in self._exempt.namespaces:
            return "namespace"
        if attempt.user.name in self._exempt.usernames:
            return "user"
        return "runtimeClass" if self._has_exempt_runtime(pod) else ""

    def _has_exempt_runtime(self, pod: Object) -> bool:
        return get_nested(pod, "spec", "runtimeClassName") in self._exempt.runtime_classes

    async def _namespace_policy(
        self, attempt: AdmissionAttempt, view: AdmissionView, *, fresh: bool = False
    ) -> NamespacePolicy:
        found = await view.find(_NAMESPACE, "", attempt.request.namespace, fresh=fresh)
        if found is None or _LABELS.isdisjoint(found.index.metadata.labels):
            return self._defaults
        return read_policy(found.index.metadata.labels, self._defaults)[0]

    async def _check_namespace(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        name = object_name(attempt)
        (new, wrong), (old, wrong_before) = (
            read_policy(get_nested(obj, "metadata", "labels") or {}, self._defaults)
            for obj in (attempt.object, attempt.old)
        )
        if wrong and wrong != wrong_before:
            raise status_errors.invalid(_NAMESPACE, name, wrong)
        now = new.enforce
        before = old.enforce
        if not now.strictness or (
            now.version == before.version and now.strictness <= before.strictness
        ):
            return
        if name in self._exempt.namespaces:
            attempt.request.add_advisory_warning(
                f'namespace "{name}" is exempt from Pod Security, '
                f"and the policy (enforce={now}) will be ignored"
            )
        elif attempt.old is not None:
            await self._warn_of_existing_pods(attempt, view, name, now)

    async def _warn_of_existing_pods(
        self,
        attempt: AdmissionAttempt,
        view: AdmissionView,
        namespace: str,
        standard: SecurityStandard,
    ) -> None:
        await view.wait_for_cache_sync()
        entries = list(view.list_in_namespace(_POD, namespace))
        by_reasons: dict[str, list[str]] = {}
        for entry in entries[:_MAX_PODS]:
            pod = orjson.loads(entry.object)
            if not self._has_exempt_runtime(pod) and (reasons := standard.find_violations(pod)):
                by_reasons.setdefault(", ".join(reasons), []).append(pod["metadata"]["name"])
            await asyncio.sleep(0)  # other requests go on
        level = "new PodSecurity enforce level"
        if len(entries) > _MAX_PODS:
            counts = f"{_MAX_PODS} of {len(entries)}"
            attempt.request.add_advisory_warning(
                f"{level} only checked against the first {counts} existing pods"
            )
        if by_reasons:
            attempt.request.add_advisory_warning(
                f'existing pods in namespace "{namespace}" violate the {level} "{standard}"'
            )
        for text, (first, *others) in by_reasons.items():
            more = f" (and {len(others)} other {pluralize('pod', others)})" if others else ""
            attempt.request.add_advisory_warning(f"{first}{more}: {text}")


def _has_same_images(new: Object, old: Object) -> bool:
    return [c.get("image") for c in all_containers(new)] == [
        c.get("image") for c in all_containers(old)
    ]


def _violations_by_standard(policy: NamespacePolicy, pod: Object) -> dict[SecurityStandard, str]:
    """Return a text for each of the policy's standards that the pod violates."""
    texts = {}
    for standard in set(policy):
        if standard.strictness and (found := standard.find_violations(pod)):
            details = ", ".join(f"{reason} ({detail})" for reason, detail in found.items())
            texts[standard] = f'PodSecurity "{standard}": {details}'
    return texts
