"""The counts behind `/metrics/probes`; each pod has its own, so they end with it. Pure."""

from collections import Counter, defaultdict


class ProbeCounts:
    """Results by (container, probe type, result); seconds by (container, probe type)."""

    def __init__(self) -> None:
        self.results = Counter[tuple[str, str, str]]()
        self.seconds = defaultdict[tuple[str, str], float](float)

    def count(self, container: str, kind: str, result: str, took_s: float) -> None:
        """Count one probe; `result` is successful, failed or unknown."""
        self.results[container, kind, result] += 1
        self.seconds[container, kind] += took_s
