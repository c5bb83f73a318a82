"""The capacity that a request takes of a device with `allowMultipleAllocations`. Pure.

    capacity 10G, validRange {min: 1G, step: 2G}     a request of 2G takes 3G
    capacity 10G, no policy                          a request that does not name it takes 10G

Source: kubernetes `structured/internal/experimental/consumable_capacity.go`.
"""

from collections.abc import Iterable
from fractions import Fraction
from math import ceil

from wherry.api.objects.resource_claim import ExactRequest
from wherry.api.objects.resource_slice import Amount, Device, qualified
from wherry.api.objects.storage import Quantity
from wherry.api.quantity import parse_quantity

Share = dict[str, Fraction]
"""Amounts by the names that the device has for its capacities."""


def parse_exact_quantity(quantity: Quantity) -> Fraction:
    """Parse a Kubernetes quantity into an exact fraction."""
    return parse_quantity(str(quantity))


def consumed_capacity(request: ExactRequest, driver: str, device: Device) -> Share | None:
    """Return the capacity that a request takes of a device; None if the device is too small."""
    asked = {
        qualified(name, driver): parse_exact_quantity(q)
        for name, q in request.capacity.requests.items()
    }
    share: Share = {}
    for name, capacity in device.capacity.items():
        amount = _round_to_request_policy(asked.pop(qualified(name, driver), None), capacity)
        if amount is None or not 0 <= amount <= parse_exact_quantity(capacity.value):
            return None
        share[name] = amount
    return None if asked else share


def _round_to_request_policy(requested: Fraction | None, capacity: Amount) -> Fraction | None:
    policy = capacity.request_policy
    if requested is None:
        return parse_exact_quantity(capacity.value if policy.default is None else policy.default)
    if policy.valid_values:
        return min(
            (v for v in map(parse_exact_quantity, policy.valid_values) if v >= requested),
            default=None,
        )
    if (valid := policy.valid_range) is None:
        return requested
    least = parse_exact_quantity(valid.min)
    step = parse_exact_quantity(valid.step)
    above = max(requested, least) - least
    amount = least + (ceil(above / step) * step if step else above)
    return amount if valid.max is None or amount <= parse_exact_quantity(valid.max) else None


def has_room(device: Device, shares: Iterable[Share]) -> bool:
    """Tell whether the sum of `shares` stays within each capacity of `device`."""
    listed = list(shares)
    return all(
        sum(share.get(name, 0) for share in listed) <= parse_exact_quantity(capacity.value)
        for name, capacity in device.capacity.items()
    )
