"""Draws the main costs as bars, in percent of those of Kubernetes."""

from collections.abc import Mapping
from pathlib import Path
from statistics import median

from matplotlib.figure import Figure
from versus.table import Row

LABELS = {
    "memory when idle": "memory when idle",
    "memory after the load": "memory with 6,000 pods",
    "CPU of an idle second": "CPU when idle",
    "CPU of a start": "CPU to start",
    "get, 64 clients": "CPU to get a ConfigMap",
    "create, 64 clients": "CPU to create a ConfigMap",
    "create a Pod, 64 clients": "CPU to create a Pod",
    "list of 5,000 pods": "CPU to list 5,000 pods",
    "watch event, 200 watchers": "CPU to send a watch event",
    "time to bind 5,000 pods": "time to schedule 5,000 pods",
}
"""The rows that are drawn, with their labels."""


def draw(rows: Mapping[str, Row], peer: str, file: Path) -> None:
    """Draw each median as a bar, and the range of the runs as a line."""
    percents = {
        label: [100 * ratio for ratio in rows[name].ratios]
        for name, label in LABELS.items()
        if name in rows
    }
    figure = Figure(figsize=(8, 1.2 + 0.34 * len(percents)), layout="constrained")
    axes = figure.add_subplot(xlabel=f"percent of {peer}; less is better")
    axes.set_title("What a Wherry master costs: median and range of the runs")
    for place, runs in enumerate(percents.values()):
        axes.barh(place, median(runs), color="lightsteelblue")
        axes.plot([min(runs), max(runs)], [place, place], color="black", marker="|")
        axes.text(max(runs) + 1.5, place, f"{median(runs):.0f} %", va="center")
    axes.axvline(100, color="grey")
    axes.set_xlim(0, max(110, 12 + max(map(max, percents.values()))))
    axes.set_yticks(range(len(percents)), list(percents))
    axes.invert_yaxis()
    figure.savefig(file)
