"""CrashLoopBackOff: how long a crashed container waits before it is restarted. Pure.

    attempt             0    1      2      3      ...
    waits before start  -    0 s    10 s   20 s   ... doubling to 300 s

A container that ran for more than ten minutes begins again at 0. Each attempt has the wait of the next
one in an annotation (`ContainerRecord.backoff_s`), so a restarted agent continues the same back-off.
Source: client-go's `flowcontrol.Backoff` as the kubelet uses it.
"""

from typing import Final

from wherry.agent.runtime.interface import ContainerRecord

FIRST_BACKOFF_S: Final = 10.0
MOST_BACKOFF_S: Final = 300.0
RESET_AFTER_S: Final = 600.0
"""After a run of this length the next crash counts as the first."""
LOST_REASON: Final = "Unknown"
"""containerd's reason for a container whose end it did not see, as after a reboot: that is no crash."""


def restart_at(record: ContainerRecord, now: float) -> float:
    """Return when the next attempt of a container that has ended may start."""
    if record.finished_at > now + MOST_BACKOFF_S:  # the clock has been set back since
        return now
    return record.finished_at + (0.0 if _reset(record) else record.backoff_s)


def next_backoff_s(record: ContainerRecord | None) -> float:
    """Return the annotation of the next attempt: how long the attempt after it will wait."""
    if record is None:
        return 0.0
    if _reset(record) or not record.backoff_s:
        return FIRST_BACKOFF_S
    return min(record.backoff_s * 2, MOST_BACKOFF_S)


def _reset(record: ContainerRecord) -> bool:
    return record.finished_at - record.created_at > RESET_AFTER_S or record.reason == LOST_REASON
