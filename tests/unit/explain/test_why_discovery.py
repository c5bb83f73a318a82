"""Which kinds of API discovery count as custom resources."""

from support.controllers.why_reader import MemoryReader
from wherry.api.discovery import Served
from wherry.api.kinds import EVENT, Kind
from wherry.explain.custom_resources import custom_kinds
from wherry.explain.reader import CachedReader


def test_events_are_not_listed_again_as_a_custom_resource():
    again = Kind("events.k8s.io", "v1", "Event", "events", namespaced=True)
    custom = Kind("example.com", "v1", "Event", "events", namespaced=True)
    server = MemoryReader([])
    server.served_kinds = lambda: [
        Served(kind, frozenset(), frozenset({"list", "watch"})) for kind in (EVENT, again, custom)
    ]
    assert custom_kinds(CachedReader(server)) == [custom]
