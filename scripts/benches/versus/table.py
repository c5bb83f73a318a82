"""Collects the figures of several runs, and reports each row's median ratio and its range."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from statistics import median

from _report import Report


@dataclass
class Row:
    """One cost, with Wherry's and Kubernetes' figure from each run."""

    unit: str
    pairs: list[tuple[float, float]] = field(default_factory=list)

    @property
    def ratios(self) -> list[float]:
        return [ours / theirs for ours, theirs in self.pairs]


class Table:
    """The rows by name. A row that a run could not measure counts as a failure."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self.rows: dict[str, Row] = {}

    def add(self, name: str, ours: float, theirs: float, unit: str) -> None:
        """Add the figures of one run; they are in seconds if `unit` is ms."""
        if min(ours, theirs) <= 0:
            self.add_failure(name, "the load was too small")
            return
        scale = 1000 if unit == "ms" else 1
        self.rows.setdefault(name, Row(unit)).pairs.append((ours * scale, theirs * scale))

    def add_failure(self, name: str, why: str) -> None:
        self._report.add(f"{name}: not measured, {why}", 1, "row", "<= 0")

    def report_medians(self, bounds: Mapping[str, float]) -> None:
        for name, row in self.rows.items():
            ours, theirs = zip(*row.pairs, strict=True)
            self._report.add(f"{name}: Wherry", median(ours), row.unit)
            self._report.add(f"{name}: Kubernetes", median(theirs), row.unit)
            bound = f"<= {bounds[name]}" if name in bounds else ""
            self._report.add(f"{name}: ratio", median(row.ratios), "x", bound)
            if len(row.pairs) > 1:
                self._report.add(f"{name}: lowest ratio", min(row.ratios), "x")
                self._report.add(f"{name}: highest ratio", max(row.ratios), "x")
