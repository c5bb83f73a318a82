"""Extra `wherry why` checks by kind, whose findings become causes in an answer. Pure."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from wherry.api import Json
from wherry.api.errors import BadRequestError, ForbiddenError, NotFoundError
from wherry.api.kinds import INGRESS, NETWORK_POLICY, PERSISTENT_VOLUME_CLAIM, SERVICE, Kind
from wherry.explain import acme, role_rules
from wherry.explain.answer import Answer
from wherry.explain.cluster import webhooks
from wherry.explain.foreign import monitors
from wherry.explain.observe import ready_workloads, secret_expiry
from wherry.explain.pvc_backup_check import check_backup
from wherry.explain.reader import CachedReader
from wherry.explain.references import GATEWAY, HTTP_ROUTE
from wherry.explain.traffic import policy_check
from wherry.explain.workloads import host_paths, shared_database

Check = Callable[[Kind, Json, CachedReader], Iterable[Answer]]
CHECKS: Final[Sequence[tuple[Sequence[Kind], Check]]] = (
    ((INGRESS, GATEWAY), acme.check_certificates),
    ((PERSISTENT_VOLUME_CLAIM,), check_backup),
    (host_paths.KINDS, host_paths.check_host_paths),
    (ready_workloads.KINDS, ready_workloads.check_ready_workload),
    (shared_database.KINDS, shared_database.check_shared_database),
    (tuple(monitors.KINDS), monitors.check_monitor),
    ((SERVICE, INGRESS, HTTP_ROUTE), ready_workloads.backend_workload_hints),
    (secret_expiry.KINDS, secret_expiry.check_secret_expiry),
    ((NETWORK_POLICY,), policy_check.check_network_policy),
    ((SERVICE,), policy_check.policy_hints_for_service),
    (webhooks.KINDS, webhooks.check_webhook_failures),
    (role_rules.KINDS, role_rules.check_role_rules),
)
"""The kinds that each check is for."""


def run_checks(kind: Kind, obj: Json, reader: CachedReader) -> Iterator[Answer]:
    """Yield the findings of the `CHECKS` for `kind`; a check stops if its read is refused."""
    for kinds, check in CHECKS:
        if kind in kinds:
            with suppress(ForbiddenError, NotFoundError, BadRequestError):
                yield from check(kind, obj, reader)
