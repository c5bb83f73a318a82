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


def exact(quantity: Quantity) -> Fraction:
    """Parse a Kubernetes quantity into an exact fraction."""
    return parse_quantity(str(quantity))


def share_of(request: ExactRequest, driver: str, device: Device) -> Share | None:
    """Return the capacity that a request takes of a device; None if the device is too small."""
    asked = {qualified(name, driver): exact(q) for name, q in request.capacity.requests.items()}
    share: Share = {}
    for name, capacity in device.capacity.items():
        amount = _rounded(asked.pop(qualified(name, driver), None), capacity)
        if amount is None or not 0 <= amount <= exact(capacity.value):
            return None
        share[name] = amount
    return None if asked else share


def _rounded(asked: Fraction | None, capacity: Amount) -> Fraction | None:
    policy = capacity.request_policy
    if asked is None:
        return exact(capacity.value if policy.default is None else policy.default)
    if policy.valid_values:
        return min((v for v in map(exact, policy.valid_values) if v >= asked), default=None)
    if (valid := policy.valid_range) is None:
        return asked
    least, step = exact(valid.min), exact(valid.step)
    above = max(asked, least) - least
    amount = least + (ceil(above / step) * step if step else above)
    return amount if valid.max is None or amount <= exact(valid.max) else None


def has_room(device: Device, shares: Iterable[Share]) -> bool:
    """Tell whether the sum of `shares` stays within each capacity of `device`."""
    listed = list(shares)
    return all(
        sum(share.get(name, 0) for share in listed) <= exact(capacity.value)
        for name, capacity in device.capacity.items()
    )
