"""Validation and `kubectl get` columns of the kind Lease (coordination.k8s.io)."""

from wherry.api import Object, kinds
from wherry.kinds.columns import build_columns
from wherry.kinds.resource import Resource
from wherry.kinds.rules.defaulting import drop_unused_gated_fields
from wherry.kinds.rules.validation_table import NOT_NEGATIVE, RuleTable, at_least
from wherry.kinds.strategy import Strategy


class LeaseStrategy(Strategy):
    """Validates a Lease. Updates need a resourceVersion, so leaders cannot overwrite each other."""

    create_on_update = True
    any_finalizer = True
    unconditional_update = False
    rules = RuleTable(
        ("spec.leaseDurationSeconds", at_least(1, "must be greater than 0")),
        ("spec.leaseTransitions", NOT_NEGATIVE),
    )

    def prepare_create(self, obj: Object) -> None:
        """Drop `strategy` and `preferredHolder`.

        Their feature gate is off by default in Kubernetes.
        """
        self.prepare_update(obj, {})

    def prepare_update(self, new: Object, old: Object) -> None:
        """Drop `strategy` and `preferredHolder`, unless the stored Lease has them."""
        drop_unused_gated_fields(
            new.get("spec", {}), old.get("spec", {}), "strategy", "preferredHolder"
        )


ROWS = (
    Resource(
        kinds.LEASE,
        LeaseStrategy(),
        build_columns("Name", ("Holder", "spec.holderIdentity", ""), "Age"),
        effect="leader election, node heartbeats",
    ),
)
