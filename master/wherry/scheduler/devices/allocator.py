"""Finds devices on a node for all unallocated claims of a pod, by depth-first search. Pure.

Taking the first free device for each request is not enough. With the constraint that both devices
have the same `numa`:

    devices      gpu-0 (numa 0)   gpu-1 (numa 1)   nic-0 (numa 1)
    request gpu  takes gpu-0; request nic then finds nothing, so it takes gpu-1 instead
    request nic  takes nic-0

The search can be exponential, and no other pod is scheduled meanwhile. It therefore counts its
steps where upstream has a timeout. Source: kubernetes `dynamic-resource-allocation/structured`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from wherry.api.errors import WherryError
from wherry.api.objects import Node
from wherry.api.objects.resource_claim import (
    MAX_DEVICES,
    DeviceClass,
    DeviceRequest,
    DeviceResult,
    ExactRequest,
    ResourceClaim,
    applies_to_request,
)
from wherry.api.objects.resource_slice import DeviceId
from wherry.kinds.cel.errors import ExpressionError
from wherry.scheduler.devices.capacity import (
    Share,
    consumed_capacity,
    has_room,
    parse_exact_quantity,
)
from wherry.scheduler.devices.inventory import Inventory, OfferedDevice

NO_DEVICES: Final = "cannot allocate all claims"
TOO_HARD: Final = "timed out trying to allocate devices"
_NODE_STEPS: Final = 200
"""Devices that the search may try on each node."""
_SPARE_STEPS: Final = 20_000
"""Extra search steps beyond each node's own, shared by all nodes."""
_MAX_REMEMBERED: Final = 64

InUse = Mapping[DeviceId, Sequence[DeviceResult]]


class DevicePick(NamedTuple):
    """A device chosen for a claim's request; `name` is `request` or `request/subrequest`."""

    claim: ResourceClaim
    name: str
    request: ExactRequest
    offer: OfferedDevice
    share: Share


Picks = tuple[DevicePick, ...]
_Option = tuple[list[DevicePick], int]
"""The candidates for one alternative of a request, and how many of them it needs."""


class _SearchAbortedError(WherryError):
    """Aborts the device search on a node; the message becomes the node's rejection reason."""


class SelectorError(WherryError):
    """A CEL selector has failed for a device. As the API promises, no node is chosen then."""


def allocated_devices(claims: Iterable[ResourceClaim]) -> InUse:
    """Return the claims' allocation results by device, except those with `adminAccess`."""
    found: dict[DeviceId, list[DeviceResult]] = {}
    for claim in claims:
        for result in claim.results:
            if not result.admin_access:
                found.setdefault(result.id, []).append(result)
    return found


class Allocator:
    """Searches devices for one pod's `claims`; `classes` has every DeviceClass they name."""

    def __init__(
        self,
        claims: Sequence[ResourceClaim],
        classes: Mapping[str, DeviceClass],
        inventory: Inventory,
        used: InUse,
    ) -> None:
        from wherry.kinds.cel.device_selector import (
            DeviceSelectorEvaluator,  # most clusters have no devices
        )

        self._requests = [(c, request) for c in claims for request in c.spec.devices.requests]
        self._classes = classes
        self._inventory = inventory
        self._used = used
        self._selection = DeviceSelectorEvaluator()
        self._steps = _SPARE_STEPS

    def allocate(self, node: Node) -> Picks | str:
        """Return the devices for all requests, or why the node lacks them.

        Raises:
            SelectorError: a selector fails for one of the node's devices.
        """
        offers = self._inventory.devices_for_node(node)
        self._steps = min(self._steps, _SPARE_STEPS) + _NODE_STEPS
        try:
            options = [list(self._request_alternatives(*each, offers)) for each in self._requests]
            picks = self._search(options) if all(options) else None
        except _SearchAbortedError as error:
            return str(error)
        return (_first_pool_error(offers) or NO_DEVICES) if picks is None else picks

    def _request_alternatives(
        self, claim: ResourceClaim, request: DeviceRequest, offers: Sequence[OfferedDevice]
    ) -> Iterator[_Option]:
        """Yield (free devices, count needed) for each satisfiable alternative of `request`.

        The pod's other requests are not considered.
        """
        for name, each in request.alternatives.items():
            every = each.allocation_mode == "All"
            if every and (fault := _first_pool_error(offers)):
                about = f"claim {claim.metadata.key}, request {name}"
                raise _SearchAbortedError(f"{about}: asks for all devices, but {fault}")
            suitable = [
                DevicePick(claim, name, each, offer, share)
                for offer in offers
                if not offer.pool.fault and self._is_selected(claim, each, offer)
                if (share := consumed_capacity(each, offer.id.driver, offer.device)) is not None
            ]
            free = [pick for pick in suitable if _tolerates(pick) and self._fits(pick, ())]
            count = len(suitable) if every else each.count
            if 0 < count <= min(len(free), MAX_DEVICES):
                yield free, count

    def _is_selected(
        self, claim: ResourceClaim, request: ExactRequest, offer: OfferedDevice
    ) -> bool:
        name = request.device_class_name
        for owner, selectors in (
            (f"class {name}", self._classes[name].spec.selectors),
            (f"claim {claim.metadata.key}", request.selectors),
        ):
            for index, selector in enumerate(selectors):
                try:
                    if not self._evaluate_selector(selector.cel.expression, offer):
                        return False
                except ExpressionError as error:
                    why = f"{owner}: selector #{index}: CEL runtime error: {error}"
                    raise SelectorError(why) from error
        return True

    def _evaluate_selector(self, text: str, offer: OfferedDevice) -> bool:
        if text not in offer.selected:
            if len(offer.selected) >= _MAX_REMEMBERED:
                offer.selected.clear()
            offer.selected[text] = self._selection.selects(text, offer.id.driver, offer.device)
        return offer.selected[text]

    def _search(self, requests: Sequence[Sequence[_Option]]) -> Picks | None:
        """Search depth-first for devices that satisfy all requests; return None if none do.

        Entry n of the stack yields the possible picks for the first n requests.
        """
        stack: list[Iterator[Picks]] = [iter([()])]
        while stack:
            picks = next(stack[-1], None)
            if picks is None:
                stack.pop()
            elif len(stack) > len(requests):
                return picks
            else:
                stack.append(self._extend_picks(requests[len(stack) - 1], picks))
        return None

    def _extend_picks(self, options: Sequence[_Option], picks: Picks) -> Iterator[Picks]:
        for candidates, count in options:
            yield from self._combinations(candidates, count, picks)

    def _combinations(
        self, candidates: list[DevicePick], count: int, picks: Picks
    ) -> Iterator[Picks]:
        """Yield `picks` extended by each set of `count` `candidates` that fits, once per set."""
        if not count:
            yield picks
            return
        for index, pick in enumerate(candidates[: len(candidates) - count + 1]):
            if not self._steps:
                raise _SearchAbortedError(TOO_HARD)
            self._steps -= 1
            if self._fits(pick, picks):
                yield from self._combinations(candidates[index + 1 :], count - 1, (*picks, pick))

    def _fits(self, pick: DevicePick, picks: Picks) -> bool:
        own = [other for other in picks if other.claim is pick.claim]
        if len(own) >= MAX_DEVICES or not _meets_constraints(pick, own):
            return False
        if pick.request.admin_access:
            return all(other.offer is not pick.offer for other in own)
        taking = [other for other in picks if not other.request.admin_access]
        return self._is_free(pick, taking) and self._has_counters(pick.offer, taking)

    def _is_free(self, pick: DevicePick, picks: Sequence[DevicePick]) -> bool:
        device = pick.offer.device
        results = self._used.get(pick.offer.id, ())
        shares = [other.share for other in picks if other.offer is pick.offer]
        if not device.allow_multiple_allocations or not all(r.share_id for r in results):
            return not results and not shares
        shares += (
            {k: parse_exact_quantity(v) for k, v in r.consumed_capacity.items()} for r in results
        )
        return has_room(device, (*shares, pick.share))

    def _has_counters(self, offer: OfferedDevice, picks: Sequence[DevicePick]) -> bool:
        if not offer.consumed_counters:
            return True
        chosen = {offer, *(other.offer for other in picks)}
        busy = [each for each in offer.pool.offers if each in chosen or each.id in self._used]
        return all(
            sum(each.consumed_counters.get(counter, 0) for each in busy)
            <= offer.pool.counters[counter]
            for counter in offer.consumed_counters
        )


def _first_pool_error(offers: Sequence[OfferedDevice]) -> str:
    return next((offer.pool.fault for offer in offers if offer.pool.fault), "")


def _tolerates(pick: DevicePick) -> bool:
    return all(
        any(toleration.tolerates(taint) for toleration in pick.request.tolerations)
        for taint in pick.offer.device.taints
        if taint.effect in ("NoSchedule", "NoExecute")
    )


def _meets_constraints(pick: DevicePick, own: Sequence[DevicePick]) -> bool:
    for each in pick.claim.spec.devices.constraints:
        if not applies_to_request(each.requests, pick.name):
            continue
        name = each.match_attribute or each.distinct_attribute
        value = pick.offer.attributes.get(name)
        equal = [
            o.offer.attributes[name] == value
            for o in own
            if applies_to_request(each.requests, o.name)
        ]
        if value is None or not (all(equal) if each.match_attribute else not any(equal)):
            return False
    return True
