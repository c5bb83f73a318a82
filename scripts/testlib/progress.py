"""What a running stage has reported so far, and the lines that tell the user."""

import json
import textwrap
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

EventKind = Literal["collected", "passed", "skipped", "failed"]


@dataclass(slots=True)
class Tally:
    """The results of one pytest. `skipped` has each test's reason."""

    collected: int | None = None
    passed: set[str] = field(default_factory=set)
    failed: set[str] = field(default_factory=set)
    skipped: dict[str, str] = field(default_factory=dict)

    @property
    def done(self) -> int:
        return len(self.passed) + len(self.failed) + len(self.skipped)

    def add(self, line: str) -> str:
        """Count a line of `stage_plugin.py`. Return what to print at once, or an empty text."""
        event = json.loads(line)
        kind: EventKind = event["event"]
        match kind:
            case "collected":
                self.collected = event["count"]
            case "passed":
                self.passed.add(event["test"])
            case "skipped":
                self.skipped[event["test"]] = event["text"]
            case "failed":
                self.passed.discard(event["test"])  # its clean-up has failed
                self.failed.add(event["test"])
                return f"FAILED {event['test']}\n{textwrap.indent(event['text'], '    ')}"
        return ""

    def describe(self) -> str:
        if self.collected is None:
            return "starting"
        text = f"{self.done} done, {max(self.collected - self.done, 0)} left"
        if self.failed:
            text += f", {len(self.failed)} failed"
        return text


def clock(elapsed_s: float) -> str:
    minutes, seconds = divmod(int(elapsed_s), 60)
    return f"{minutes:3}:{seconds:02}"


def progress_line(elapsed_s: float, stages: Mapping[str, str]) -> str:
    """Return `  1:30  lab: 2 done, 7 left | kubectl: starting`."""
    states = " | ".join(f"{name}: {state}" for name, state in stages.items())
    return f"{clock(elapsed_s)}  {states}"
