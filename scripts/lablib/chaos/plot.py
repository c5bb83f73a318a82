"""Draws an experiment's requests and writes over time, with the moments of its timeline."""

import math
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from lablib.chaos.clients import Probe, Report
from lablib.chaos.timeline import Kind, Moment

_MOMENT_COLORS: Final = {
    Kind.FAULT: "tab:red",
    Kind.ELECTION: "tab:purple",
    Kind.WRITE: "tab:green",
    Kind.RECOVERY: "dimgray",
    Kind.SABOTAGE: "tab:orange",
}
_PROBE_COLORS: Final = {Probe.HTTP: "tab:blue", Probe.DNS: "tab:cyan", Probe.POD: "tab:olive"}
MAX_LABELS: Final = 16
"""With more moments, a legend of their kinds replaces the texts."""


def draw(
    file: Path,
    title: str,
    span: tuple[float, float],
    moments: Sequence[Moment],
    reports: Sequence[Report],
    writes: Sequence[float],
    warm_up_s: float = 0.0,
) -> Figure:
    """Write the picture; `span` and the acknowledgements in `writes` are in Unix time.

    The first `warm_up_s` are left out, in which the writers were still starting. The axis keeps the
    seconds of the printed timeline.
    """
    began, ended = span
    shown_from = began + warm_up_s
    leader = sorted(each for each in moments if each.at < shown_from)[-1:]  # these are elections
    moments = [each for each in moments if each.at >= shown_from]
    moments += [Moment(shown_from, each.kind, each.text) for each in leader]
    text_height = 0.22 * (len(moments) if len(moments) <= MAX_LABELS else 2) + 0.1
    figure = Figure(figsize=(9, 4.4 + text_height), layout="constrained")
    panels = figure.subplots(3, sharex=True, height_ratios=[text_height, 1.8, 1.8])
    figure.suptitle(title)
    _draw_moments(panels, sorted(moments), span, warm_up_s)
    _draw_writes(panels[1], writes, span)
    _draw_requests(panels[2], reports, span)
    panels[2].set(xlabel="seconds", xlim=(warm_up_s, ended - began))
    figure.savefig(file, dpi=100)
    return figure


def _draw_moments(
    panels: Sequence[Axes], moments: Sequence[Moment], span: tuple[float, float], warm_up_s: float
) -> None:
    began, ended = span
    top = panels[0]
    legend = {}
    top.set_axis_off()
    top.set_ylim(len(moments), -1)
    for row, moment in enumerate(moments):
        at_s = moment.at - began
        color = _MOMENT_COLORS[moment.kind]
        for panel in panels[1:]:
            legend[moment.kind] = panel.axvline(at_s, color=color, linewidth=1)
        if len(moments) <= MAX_LABELS:
            top.vlines(at_s, row, len(moments), color=color, linewidth=1)
            side = "left" if at_s - warm_up_s < 0.6 * (ended - began - warm_up_s) else "right"
            box = {"color": "white", "pad": 0}
            top.text(at_s, row, moment.text, color=color, ha=side, size=9, bbox=box)
    if len(moments) > MAX_LABELS:
        top.legend(list(legend.values()), list(legend), ncols=len(Kind), loc="center")


def _draw_writes(panel: Axes, writes: Sequence[float], span: tuple[float, float]) -> None:
    began, ended = span
    bin_s = max(0.2, (ended - began) / 400)
    counts = Counter((at - began) // bin_s for at in writes)
    bins = range(int((ended - began) / bin_s))
    rates = [counts[number] / bin_s for number in bins]
    panel.fill_between([number * bin_s for number in bins], rates, step="post", alpha=0.5)
    panel.set(ylabel="acknowledged writes / s", ylim=(0, None))
    if not writes:
        panel.text(0.5, 0.5, "no writers", ha="center", transform=panel.transAxes)


def _draw_requests(panel: Axes, reports: Sequence[Report], span: tuple[float, float]) -> None:
    began, ended = span
    seconds = range(math.floor(began), math.ceil(ended))
    edges = [second - began for second in (*seconds, seconds.stop)]
    samples = [each for report in reports for each in report.seconds]
    if not samples:
        panel.text(0.5, 0.5, "no samples", ha="center", transform=panel.transAxes)
        return
    failures: Counter[int] = Counter()
    for probe, color in _PROBE_COLORS.items():
        if not any(sum(sample.counts(probe)) for sample in samples):
            continue  # this experiment does not run the probe
        answers: Counter[int] = Counter()
        for sample in samples:
            ok, failed = sample.counts(probe)
            answers[sample.second] += ok
            failures[sample.second] += failed
        rates = [answers[second] for second in seconds]
        style = "--" if probe is Probe.DNS else "-"
        panel.stairs(rates, edges, baseline=None, color=color, label=probe.value, ls=style, lw=2)
    rates = [failures[second] for second in seconds]
    panel.stairs(rates, edges, fill=True, color="tab:red", label=f"failed: {sum(rates)}")
    panel.set(ylabel="requests from pods / s", ylim=(0, panel.get_ylim()[1] * 1.35))
    panel.legend(ncols=4, loc="upper right", fontsize=9, framealpha=1)
