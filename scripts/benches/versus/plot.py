"""Draws the ratios as bars, with their goals."""

from collections.abc import Mapping
from pathlib import Path

from matplotlib.figure import Figure


def draw(
    ratios: Mapping[str, Mapping[str, float]], goals: Mapping[str, float], peer: str, file: Path
) -> None:
    """`ratios` has, for each row, a ratio by the name of the codec."""
    figure = Figure(figsize=(9, 1.2 + 0.36 * len(ratios)), layout="constrained")
    axes = figure.add_subplot(xlabel=f"Wherry / {peer}; less is better")
    rows = list(ratios)
    for shift, codec in ((-0.2, "JSON"), (0.2, "protobuf")):
        bars = {
            at + shift * (len(ratios[row]) > 1): ratios[row][codec]
            for at, row in enumerate(rows)
            if codec in ratios[row]
        }
        drawn = axes.barh(list(bars), list(bars.values()), height=0.4, label=f"{codec} client")
        axes.bar_label(drawn, fmt="%.2f", label_type="center", color="white", fontsize=8)
    places = [rows.index(row) - 0.3 - 0.2 * (len(ratios[row]) > 1) for row in goals]
    axes.scatter(list(goals.values()), places, s=16, marker="v", color="black", label="goal")
    axes.axvline(1, color="grey", linewidth=0.8)
    axes.set_yticks(range(len(rows)), rows)
    axes.invert_yaxis()
    figure.legend(loc="outside upper center", ncols=3)
    figure.savefig(file)
