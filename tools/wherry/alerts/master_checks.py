"""Turns the failing checks of the masters' `wherry status` into causes of alerts. Pure.

Every master says that m3 is missing, so the rows about the whole cluster count only as the leader
sees them. A row about one machine, such as its disk, is known there alone: each master writes
those into the Secret `wherry-alerts-masters`, under its name.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from wherry.alerts.decide import AlertCause
from wherry.alerts.message import strip_url_secrets, truncate_body
from wherry.alerts.own_words import describe_check
from wherry.api.objects.problems import LEASE_NAMESPACE, NODE_PROCESSES, Impact, Problem
from wherry.explain.answer import as_sentence
from wherry.explain.cluster.process_problems import REASON as PROCESS_PROBLEM

SECRET: Final = "wherry-alerts-masters"  # noqa: S105  # a name
CLUSTER: Final = "masters"
"""The source of the rows about the whole cluster."""
STALE_S: Final = 300.0
_CLUSTER_TOPICS: Final = frozenset(
    {"members", "lag", "cluster id", "API servers", "API address", "settings", "version", "quota"}
    | {"addon-backup", "etcd", "etcd alarms", "etcd access", "ingress"}
)
_SKIPPED_TOPICS: Final = frozenset({"processes", "addon-alerts"})
"""Topics of `wherry status` that raise no alert: `processes` is bad only where `wherry up` does
not run, and the add-on's own problems are about messages that cannot be sent."""
_KNOWN_TO_WHY: Final = frozenset({"backup-claims", "https"})
"""Problems in `wherry status` that already raise an alert through their objects."""


class MasterReport(msgspec.Struct, frozen=True):
    """The problems that one master found on its own machine at `at_s` (epoch seconds)."""

    at_s: float
    causes: Sequence[AlertCause]


def master_source(master: str) -> str:
    """Return the alert source, `master/NAME`, for problems of one master's machine."""
    return f"master/{master}"


def causes_from_status(status: Mapping[str, Any], master: str) -> list[AlertCause]:
    """Return a cause for each topic that is not OK in the output of `wherry status -o json`."""
    texts = defaultdict(list)
    for row in status["checks"]:
        if row["status"] != "OK" and not _is_alerted_elsewhere(row):
            texts[row["topic"]].append(as_sentence(row["message"]))
    causes = []
    for topic, lines in texts.items():
        source = CLUSTER if topic in _CLUSTER_TOPICS else master_source(master)
        text = "\n".join([*lines, f"From 'wherry status' on {master}."])
        key = f"{source}/{topic}"
        title = f"{source}: {topic}"
        body = strip_url_secrets(text)
        causes.append(AlertCause(source, key, title, truncate_body(body), "", source, topic))
    return causes


def without_quotes(cause: AlertCause) -> AlertCause:
    """Return the cause of a failing check without the text of other programs that it may have."""
    return msgspec.structs.replace(
        cause, body=describe_check(cause.source, cause.reason, cause.body)
    )


def _is_alerted_elsewhere(row: Mapping[str, str]) -> bool:
    topic = row["topic"]
    name = row.get("problem", "")
    if topic.startswith(("node/", "master/")):  # each machine speaks for itself
        return True
    if name and topic in NODE_PROCESSES:  # the Node's condition has all that is not local
        return Problem(topic, name, "").impact is not Impact.LOCAL
    return topic in _SKIPPED_TOPICS or name in _KNOWN_TO_WHY


def without_reported_twice(
    causes: Sequence[AlertCause], status: Mapping[str, Any] | None
) -> list[AlertCause]:
    """Drop the masters' problems from the `causes` of `wherry why`, if `wherry status` has them.

    It has them under `wherry up`, also while the store refuses every write, but not in a lab.
    """
    rows = status["checks"] if status else ()
    if any(row["topic"] == "processes" and row["status"] != "OK" for row in rows):
        return list(causes)
    return [c for c in causes if (c.reason, c.namespace) != (PROCESS_PROBLEM, LEASE_NAMESPACE)]


def causes_from_reports(
    reports: Mapping[str, MasterReport], status: Mapping[str, Any], now_s: float
) -> tuple[list[AlertCause], set[str]]:
    """Return the problems in the masters' recent `reports`, and the sources with stale ones.

    The alerts of a master that has stopped reporting stay unchanged until it is removed from the
    store's members.
    """
    members = {master["name"] for master in status["masters"]}
    causes: list[AlertCause] = []
    silent = set()
    for name, report in reports.items():
        if now_s - report.at_s < STALE_S:
            causes += report.causes
        elif name in members or not members:
            silent.add(master_source(name))
    return causes, silent
