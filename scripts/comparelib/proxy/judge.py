"""Sends a probe through two proxies, and names the differences; kube-proxy is on the left.

A proxy picks endpoints at random, so the sets of outcomes are compared. While they differ, more
flows are opened: after 25 for each pod, the chance of missing one is below 1 in 10^10.
"""

from dataclasses import dataclass, field

from comparelib.proxy.addresses import NODE_ADDRESSES
from comparelib.proxy.generate import Probe, Service
from comparelib.proxy.node import Fate, Node
from comparelib.proxy.packet import ACK, Flow

_LEAST_FLOWS = 3
_MOST_FLOWS = 25


@dataclass
class Sample:
    """A flow for each outcome of a probe on one node; `unanswered` if a reply was lost."""

    node: Node
    probe: Probe
    flows: dict[Fate, Flow] = field(default_factory=dict)
    unanswered: bool = False

    def open_flows(self, count: int) -> None:
        for _ in range(count):
            flow = self.node.new_flow(self.probe.flow)
            fate = self.node.send(flow)
            if _outcome(fate) not in self.flows:
                self.flows[_outcome(fate)] = flow
                if isinstance(fate, Flow) and _can_establish(self.probe, fate):
                    self.unanswered |= not self.node.establish(flow, fate)

    def continue_flow(self, outcome: Fate) -> str:
        """Send another packet of the flow that had this outcome, and say what became of it."""
        fate = self.node.send(self.flows[outcome], ACK)
        if not _is_proxied(self.probe, fate):
            return fate if isinstance(fate, str) else "not proxied"
        return "kept" if _outcome(fate) == outcome else "moved"


def _outcome(fate: Fate) -> Fate:
    return fate if isinstance(fate, str) else fate._replace(source_port=0)


def _is_proxied(probe: Probe, fate: Fate) -> bool:
    return isinstance(fate, Flow) and fate.port != probe.flow.port


def _can_establish(probe: Probe, fate: Fate) -> bool:
    """The node's kernel has no socket for our TCP connections, and would reset them."""
    if isinstance(fate, str) or not _is_proxied(probe, fate):
        return False
    return probe.protocol == "UDP" or not NODE_ADDRESSES & {probe.flow.source, fate.destination}


def _describe(probe: Probe, service: Service | None, fate: Fate) -> str:
    if isinstance(fate, str):
        return fate
    if not _is_proxied(probe, fate):
        return "not proxied"
    pods = (
        [p for p in service.pods if p.address(probe.family) == fate.destination] if service else []
    )
    text = f"{pods[0].state} {pods[0].place} pod" if pods else "removed pod"
    if pods and pods[0].twin:
        text += " listed twice"
    return text if fate.source == probe.flow.source else f"{text} with SNAT"


def compare_new_flows(service: Service | None, theirs: Sample, ours: Sample) -> list[str]:
    """Fill both samples, and return their differences."""
    probe = theirs.probe
    pods = len(service.pods) if service else 0
    sticky = service is not None and "sessionAffinity" in service.spec
    for batch in range(1, _MOST_FLOWS + 1):
        for sample in (theirs, ours):
            sample.open_flows(max(1, pods))
        outcomes = [*theirs.flows, *ours.flows]
        stuck = sticky and len(outcomes) == 2 and all(_is_proxied(probe, e) for e in outcomes)
        if batch >= _LEAST_FLOWS and (stuck or theirs.flows.keys() == ours.flows.keys()):
            if theirs.unanswered or ours.unanswered:
                return [f"reply lost: {theirs.unanswered} <> {ours.unanswered}"]
            return []
    left, right = (
        ", ".join(sorted({_describe(probe, service, e) for e in one.flows if e not in other.flows}))
        for one, other in ((theirs, ours), (ours, theirs))
    )
    return [f"new flow: {left or 'nothing else'} <> {right or 'nothing else'}"]


def compare_old_flows(service: Service | None, theirs: Sample, ours: Sample) -> list[list[str]]:
    """Return the differences of each flow that had the same outcome before `service` changed."""
    probe = theirs.probe
    found = []
    for outcome in theirs.flows:
        if outcome in ours.flows and (probe.protocol == "UDP" or _can_establish(probe, outcome)):
            left = theirs.continue_flow(outcome)
            right = ours.continue_flow(outcome)
            line = f"old flow ({_describe(probe, service, outcome)}): {left} <> {right}"
            found.append([] if left == right else [line])
    return found
