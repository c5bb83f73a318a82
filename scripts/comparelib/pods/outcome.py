"""What a user sees of a pod, without what depends on the node or on the moment. Pure.

An outcome maps the path of each field of the status, and each type, reason and container of an
Event, to its text. Ids, addresses and times become words. A container that crashes again and again
alternates between three states, so from its second restart on only its last end counts, and nothing
once its pod is deleted.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

Outcome = dict[str, str]

_VARYING = [
    (re.compile(pattern), word)
    for pattern, word in (
        (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r"[0-9a-f]{64}", "ID"),
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"\d+\.\d+\.\d+\.\d+", "IP"),
        (r"pod-\d+-\d+-node-\d", "POD"),
        (r"compare-[0-9a-f]+", "NAMESPACE"),
        (r"kube-api-access-\w+", "TOKEN"),
        (r"back-off \w+ restarting", "back-off DELAY restarting"),
        (r"\(combined from similar events\): ", ""),
    )
]
_RACE = re.compile(
    # A probe before the server listens, and a probe of a container that is being stopped.
    r"probe failed: .*:808\d.*(connection refused|connection reset|EOF|deadline exceeded)"
    r"|probe errored.*(CONTAINER_EXITED|stopped|deleted|not "
    r"found|NotFound|Canceled|setns|paused|namespace path|init process)"
    r"|probe failed: (.*i/o timeout)?$"
)
_PULL_STATES = ("ErrImagePull", "ImagePullBackOff")


def is_throttled(events: Iterable[Any]) -> bool:
    """Tell whether a pod has used up the burst of 25 normal Events, so that further ones are
    dropped.
    """
    counts: list[int] = [event.get("count", 1) for event in events if event["type"] == "Normal"]
    return sum(counts) >= 25


def outcome(pod: Any, events: Iterable[Any], *, throttled: bool = False) -> Outcome:
    """Return the outcome of a pod with these Events; `throttled`: one of the two nodes drops
    Events.
    """
    status = dict(pod["status"])
    deleted = "deletionTimestamp" in pod["metadata"]
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    by_chance = [
        f"Stopping container {each['name']}" for each in containers if throttled or _loops(each)
    ]
    status["conditions"] = {each["type"]: each for each in status.get("conditions", ())}
    for key in ("initContainerStatuses", "containerStatuses"):
        status[key] = {
            each["name"]: _container(each, deleted=deleted) for each in status.get(key, ())
        }
    found = dict(_fields("status ", status))
    messages = defaultdict[str, set[str]](set)
    for event in events:
        if not _RACE.search(event["message"]) and event["message"] not in by_chance:
            about = event["involvedObject"].get("fieldPath", "pod")
            messages[f"event {event['type']} {event['reason']} {about}"].add(
                _plain(event["message"])
            )
    return found | {key: json.dumps(sorted(texts)) for key, texts in messages.items()}


def _loops(status: Any) -> bool:
    return bool(status["restartCount"] >= 2)


def _container(status: Any, *, deleted: bool) -> Any:
    if _loops(status):
        return {"restartCount": "2 or more", "lastState": None if deleted else status["lastState"]}
    if status["state"].get("waiting", {}).get("reason") in _PULL_STATES:
        return status | {"state": {"waiting": {"reason": " or ".join(_PULL_STATES)}}}
    return status


def _fields(path: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _fields(f"{path}.{key}", inner)
    elif value is not None:
        yield path, _plain(json.dumps(value, sort_keys=True))


def _plain(text: str) -> str:
    for pattern, word in _VARYING:
        text = pattern.sub(word, text)
    return text


def differences(theirs: Outcome, ours: Outcome) -> list[str]:
    """Return a line for each difference, with the kubelet on the left."""
    return [
        f"{key}: {theirs.get(key, 'nothing')} <> {ours.get(key, 'nothing')}"
        for key in sorted(theirs.keys() | ours.keys())
        if theirs.get(key) != ours.get(key)
    ]
