"""Lease."""

from wherry.api import kinds
from wherry.kinds.columns import columns
from wherry.kinds.resource import Resource
from wherry.kinds.rules.table import NOT_NEGATIVE, Rules, at_least
from wherry.kinds.strategy import Strategy


class LeaseStrategy(Strategy):
    """A Lease. Updates need a resourceVersion, so that two leaders cannot overwrite each other."""

    create_on_update = True
    unconditional_update = False
    rules = Rules(
        ("spec.leaseDurationSeconds", at_least(1, "must be greater than 0")),
        ("spec.leaseTransitions", NOT_NEGATIVE),
    )


ROWS = (
    Resource(
        kinds.LEASE,
        LeaseStrategy(),
        columns("Name", ("Holder", "spec.holderIdentity", ""), "Age"),
        effect="leader election, node heartbeats",
    ),
)
