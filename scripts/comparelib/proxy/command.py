"""Send the same packets through kube-proxy and `wherry proxy`, in both modes, and compare their
fate.

Each round makes Services, opens flows, changes the Services, and then tries the old flows and new
ones. The exit code is 1 if a difference is not a known one. Needs root.
"""

import argparse
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import NamedTuple

from comparelib.network.control_plane import control_plane
from comparelib.network.tally import Tally, add_common_flags
from comparelib.proxy import generate
from comparelib.proxy.generate import Probe, Service
from comparelib.proxy.judge import Sample, compare_new_flows, compare_old_flows
from comparelib.proxy.proxies import Proxies

PATTERNS = Path(__file__).with_name("known.txt")
_SERVICES = 24
_PROBES_OF_SERVICE = 8


class _Trial(NamedTuple):
    mode: str
    theirs: Sample
    ours: Sample


class _Round:
    def __init__(self, proxies: Proxies, tally: Tally, seed: int, number: int) -> None:
        self._proxies = proxies
        self._tally = tally
        self._number = number
        self._rng = Random(f"{seed} {number}")  # noqa: S311

    def run(self, pods: int) -> None:
        rng = self._rng
        name = f"s{self._number}"
        before = [generate.random_service(rng, f"{name}-{n}", n) for n in range(1, _SERVICES + 1)]
        after = [generate.random_change(rng, each) for each in before]
        size = max(1, pods >> 2 * (self._number % 4))
        large = generate.large_service(rng, name, _SERVICES + 1, size)
        self._proxies.set_services(before)
        opened = [self._open_flows(each, self._choose_probes(each)) for each in before]
        self._proxies.set_services([*filter(None, after), large])
        for old, new, trials in zip(before, after, opened, strict=True):
            for trial in trials:
                for lines in compare_old_flows(new, trial.theirs, trial.ours):
                    self._record(trial, new, lines, f"before: {old}")
            self._open_flows(new, self._choose_probes(old, new or old))
        self._open_flows(large, [next(generate.probes(large))])
        for node in self._proxies.nodes:
            node.forget_flows()

    def _choose_probes(self, *services: Service) -> list[Probe]:
        found = [probe for each in services for probe in generate.probes(each)]
        weights = [1 if probe.destination == "wrong port" else 5 for probe in found]
        return list(dict.fromkeys(self._rng.choices(found, weights, k=_PROBES_OF_SERVICE)))

    def _open_flows(self, service: Service | None, probes: Iterable[Probe]) -> list[_Trial]:
        trials = [
            _Trial(mode, Sample(theirs, probe), Sample(ours, probe))
            for probe in probes
            for mode, (theirs, ours) in self._proxies.pairs.items()
        ]
        for trial in trials:
            self._record(trial, service, compare_new_flows(service, trial.theirs, trial.ours))
        return trials

    def _record(
        self, trial: _Trial, service: Service | None, lines: list[str], *notes: str
    ) -> None:
        probe = trial.ours.probe
        target = trial.ours.probe.destination
        if service is None or not service.has_destination(probe):
            target = f"removed {target}"
        elif not service.has_serving_pod:
            target += " without endpoints"
        if service is not None and service.excludes(probe):
            target = f"forbidden {target}"
        title = f"{trial.mode} {probe.protocol} from {probe.client} to {target}"
        titled = (f"{title}: {line}" for line in lines)
        self._tally.add(titled, f"round {self._number}", probe.flow, service, *notes)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare proxy", description=__doc__)
    parser.add_argument("--probes", type=int, default=2000, help="at least so many; default 2000")
    add_common_flags(parser)
    options = parser.parse_args()
    tally = Tally(PATTERNS)
    number = options.start
    with control_plane(options.source) as plane:
        proxies = Proxies(plane)
        while tally.compared < options.probes:
            _Round(proxies, tally, options.seed, number).run(options.pods)
            number += 1
    packets = sum(ours.sent for _, ours in proxies.pairs.values())
    return tally.finish(f"probes of {packets} packets")
