"""Keeps the ingress controller's record of addresses through a restore. Pure.

A restore does not change what a router forwards to. With a record from before the Gateway
`external` got the shared address, `internal` would get it, if git happened to create that first.
"""

from wherry.machine.step_back.plan_inputs import ADDRESS_RECORD, StoreState
from wherry.machine.step_back.revocations import Edits


def kept_addresses(present: StoreState | None, saved: StoreState) -> Edits:
    """Return the change that gives `saved` the present record, if that can be read."""
    if present is None or not present.is_same_cluster(saved):
        return {}
    record = present.objects.get(ADDRESS_RECORD)
    return {ADDRESS_RECORD: record} if record and record.readable else {}
