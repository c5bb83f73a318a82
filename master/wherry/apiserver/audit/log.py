"""The flags `--audit-*`, and the log that is made from them."""

import logging
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Annotated

import click
from prometheus_client.metrics_core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.apiserver.audit.event import Record, render
from wherry.apiserver.audit.file import RotatedFile, Rotation
from wherry.apiserver.audit.policy import DEFAULT, Policy, Stage
from wherry.apiserver.config_file import read_config
from wherry.process.flags import FILE
from wherry.process.name import new_uid

log = logging.getLogger(__name__)

_COUNT = click.IntRange(0)
_DAY_S = 24 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditFlags:
    """Named as kube-apiserver's."""

    audit_log_path: Annotated[
        Path | None, FILE, "Log requests to this file; '-' is standard output."
    ] = None
    audit_policy_file: Annotated[
        Path | None, FILE, "A Policy of audit.k8s.io/v1.  [default: everything at level Metadata]"
    ] = None
    audit_log_maxsize: Annotated[
        int, _COUNT, "Megabytes at which the log is rotated. 0: never."
    ] = 100
    audit_log_maxbackup: Annotated[int, _COUNT, "Rotated logs to keep. 0: all."] = 100
    audit_log_maxage: Annotated[int, _COUNT, "Days to keep rotated logs. 0: no limit."] = 366


class AuditLog(Collector):
    """Writes events before their requests are answered. A full disk fails no request."""

    def __init__(
        self, policy: Policy, write: Callable[[bytes, float], None], *, clock: Clock, rng: Random
    ) -> None:
        self._policy = policy
        self._write = write
        self._clock = clock
        self._rng = Random(rng.getrandbits(128))  # noqa: S311  # ids are no secrets
        self._events = self._errors = 0
        self._failing = False

    def log(self, record: Record, stage: Stage) -> None:
        """Write the event of one stage, if the policy asks for it."""
        now = self._clock.now()
        record.received = record.received or now
        record.audit_id = record.audit_id or new_uid(self._rng)
        line = render(self._policy, record, stage, now=now)
        if not line:
            return
        self._events += 1
        try:
            self._write(line, now)
        except OSError as error:
            if not self._failing:
                log.warning("cannot write or rotate the audit log: %s", error)
            self._errors += 1
            self._failing = True
        else:
            self._failing = False

    def collect(self) -> Iterable[Metric]:
        """Return the counters."""
        yield CounterMetricFamily("apiserver_audit_event", "Audit events.", self._events)
        yield CounterMetricFamily("apiserver_audit_error", "Failed writes of them.", self._errors)


@contextmanager
def open_audit_log(flags: AuditFlags, *, clock: Clock, rng: Random) -> Iterator[AuditLog | None]:
    """Open the log, if the flags ask for one.

    Raises:
        ConfigError: a flag or a file cannot work.
    """
    path = flags.audit_log_path
    policy = read_config(flags.audit_policy_file, Policy) if flags.audit_policy_file else DEFAULT
    if path is None:
        if flags != AuditFlags():
            raise ConfigError("the flags --audit-* have no effect without --audit-log-path")
        yield None
    elif str(path) == "-":
        yield AuditLog(policy, _print, clock=clock, rng=rng)
    else:
        rotation = Rotation(
            flags.audit_log_maxsize << 20,
            flags.audit_log_maxbackup,
            flags.audit_log_maxage * _DAY_S,
        )
        try:
            file = RotatedFile(path, rotation)
        except OSError as error:
            raise ConfigError(f"cannot use --audit-log-path {path}: {error.strerror}") from error
        with closing(file):
            yield AuditLog(policy, file.write, clock=clock, rng=rng)


def _print(line: bytes, _now: float) -> None:
    sys.stdout.buffer.write(line)
    sys.stdout.buffer.flush()
