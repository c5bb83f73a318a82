"""Conditions of CertificateSigningRequests: sets their times, and validates approvals. Pure."""

from wherry.api import Object, kinds
from wherry.api.times import format_time
from wherry.apiserver.registry import prepare
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.certificate_signing_request import validate_approval


def apply_approval(request: ApiRequest, sent: Object, old: Object, *, now: float) -> Object:
    """Return the CertificateSigningRequest `old` with the conditions of an `approval` update.

    Timestamps that the client left out are filled in.

    Raises:
        InvalidError: the conditions contradict each other or take an earlier decision back.
    """
    conditions = _timestamped_conditions(sent, old, now)
    new = prepare.with_status(
        request, {**sent, "status": {**old.get("status", {}), "conditions": conditions}}, old
    )
    prepare.check_status(request, new, old, validate_approval)
    return new


def with_condition_times(request: ApiRequest, sent: Object, old: Object, *, now: float) -> Object:
    """Return `sent`; if it is a CertificateSigningRequest, with its conditions' times set."""
    if request.resource.kind != kinds.CERTIFICATE_SIGNING_REQUEST:
        return sent
    conditions = _timestamped_conditions(sent, old, now)
    return {**sent, "status": {**sent["status"], "conditions": conditions}} if conditions else sent


def _timestamped_conditions(sent: Object, old: Object, now: float) -> list[Object]:
    were = {
        (c.get("type"), c.get("status")): c for c in old.get("status", {}).get("conditions", ())
    }
    date = format_time(now)
    found = []
    for condition in sent.get("status", {}).get("conditions", ()):
        was = were.get((condition.get("type"), condition.get("status")), {})
        since = condition.get("lastTransitionTime") or was.get("lastTransitionTime") or date
        dates = {
            "lastUpdateTime": condition.get("lastUpdateTime") or date,
            "lastTransitionTime": since,
        }
        found.append({**condition, **dates})
    return found
