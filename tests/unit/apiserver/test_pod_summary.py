"""Who gets summaries in the place of pods."""

import orjson
import pytest

from wherry.api import kinds
from wherry.api.exchange import EventType, WatchEvent
from wherry.apiserver.access.authorization.pod_summary import is_summarized, summarize_events
from wherry.apiserver.verbs import ApiRequest, User
from wherry.kinds.catalogue import BUILT_IN


@pytest.mark.parametrize(
    ("user", "kind", "expected"),
    [
        ("system:kube-proxy", kinds.POD, True),
        ("system:kube-proxy", kinds.SERVICE, False),
        ("ann", kinds.POD, False),
    ],
)
def test_only_the_pods_that_the_proxy_reads_are_summarized(user, kind, expected):
    (resource,) = (each for each in BUILT_IN.values() if each.kind == kind)
    assert is_summarized(ApiRequest("list", resource, user=User(user, ()))) == expected


def test_watch_hides_a_pods_annotations_and_keeps_those_of_a_bookmark():
    pod = {"metadata": {"name": "db", "annotations": {"password": "secret"}}}
    end = {"metadata": {"annotations": {"k8s.io/initial-events-end": "true"}}}
    events = [
        WatchEvent(EventType.ADDED, orjson.dumps(pod), 1),
        WatchEvent(EventType.BOOKMARK, orjson.dumps(end), 1),
    ]
    sent = [orjson.loads(each.object) for each in summarize_events(events)]
    assert sent == [{"metadata": {"name": "db"}}, end]
