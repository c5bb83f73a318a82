"""How a hollow container ends, as its pod's annotations say. Pure.

    wherry.io/hollow-run-seconds: "5"     it ends after so long (default: never)
    wherry.io/hollow-exit-code: "1"       and with this code (alone: at once)
    wherry.io/hollow-ready-after: "3"     its readiness probe passes after so long
    wherry.io/hollow-oom: "true"          its end is an OOM kill (137, OOMKilled)

Seconds may be "never". Rules (`rules.py`) give the same settings. Only they concern init
containers, which otherwise end at once, with 0.
"""

import math
from collections.abc import Mapping
from typing import Final

from wherry.agent.runtime.config import PodRef, Resources
from wherry.agent.runtime.interface import ContainerRecord, ContainerStats, RuntimeRefusedError

RUN_SECONDS: Final = "wherry.io/hollow-run-seconds"
EXIT_CODE: Final = "wherry.io/hollow-exit-code"
READY_AFTER: Final = "wherry.io/hollow-ready-after"
OOM: Final = "wherry.io/hollow-oom"
KILLED: Final = 137
UNLIMITED_USES: Final = 8 << 20
"""Bytes that a container without a memory limit has."""


def simulated_exit(annotations: Mapping[str, str], *, init: bool) -> tuple[float, int, str] | None:
    """Return (run time in seconds, exit code, reason) of a hollow container; None if endless.

    Raises:
        RuntimeRefusedError: an annotation is not the number that it has to be.
    """
    if not init and not any(name in annotations for name in (RUN_SECONDS, EXIT_CODE, OOM)):
        return None
    after_s = annotation_seconds(annotations, RUN_SECONDS)
    if after_s == math.inf:
        return None
    if annotations.get(OOM) == "true":
        return after_s, KILLED, "OOMKilled"
    text = annotations.get(EXIT_CODE, "0")
    if not text.isdecimal() or not text.isascii() or int(text) > 255:
        raise _invalid_annotation_error(EXIT_CODE, text, "a number from 0 to 255")
    return after_s, int(text), "Completed" if int(text) == 0 else "Error"


def exits_with_error(annotations: Mapping[str, str]) -> bool:
    """Tell whether the annotations make a hollow container exit with a code other than 0."""
    return annotations.get(OOM) == "true" or annotations.get(EXIT_CODE, "0").lstrip("0") != ""


def annotation_seconds(annotations: Mapping[str, str], name: str) -> float:
    """Parse the annotation `name` as seconds: 0 if it is absent, infinity for "never".

    Raises:
        RuntimeRefusedError: it is no number of seconds.
    """
    text = annotations.get(name, "0")
    if text == "never":
        return math.inf
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not 0 <= value < math.inf:
        raise _invalid_annotation_error(name, text, "a number of seconds")
    return value


def simulated_stats(
    record: ContainerRecord,
    pod: PodRef,
    allowed: Resources,
    now: float,
    cpu_s: float | None = None,
) -> ContainerStats:
    """Return simulated cpu and memory usage of a hollow container.

    Without `cpu_s`, it uses a tenth of its cpu request. Memory is a quarter of its limit.
    """
    if cpu_s is None:
        cpu_s = (now - record.started_at) * max(allowed.cpu_shares * 1000 // 1024 // 10, 1) / 1000
    return ContainerStats(
        id=record.id,
        name=record.name,
        pod=pod,
        at=now,
        cpu_usage_ns=round(cpu_s * 1e9),
        memory_working_set_bytes=allowed.memory_limit_bytes // 4 or UNLIMITED_USES,
        rootfs_used_bytes=0,
    )


def _invalid_annotation_error(name: str, text: str, wanted: str) -> RuntimeRefusedError:
    return RuntimeRefusedError("InvalidArgument", f'annotation {name}: "{text}" is not {wanted}')
