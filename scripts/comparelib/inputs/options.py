"""Options of list, watch and delete; and discovery."""

from collections.abc import Iterator
from random import Random
from typing import Any
from urllib.parse import urlencode

from comparelib.case import Case, Request
from comparelib.inputs.world import World, stored

_LISTED = "/api/v1/namespaces/listed/configmaps"
_LIST = {
    "labelSelector": ("n=1", "n!=1", "n in (1,2)", "!n", "n", "n>1", "n notin ()", "n=="),
    "fieldSelector": ("metadata.name=a", "metadata.name!=a", "metadata.namespace=listed", ","),
    "limit": ("0", "1", "3", "-1"),
    "resourceVersion": ("", "0"),
    "resourceVersionMatch": ("NotOlderThan", "Exact", "Other"),
    "sendInitialEvents": ("true", "false"),
    "allowWatchBookmarks": ("true", "false"),
    "timeoutSeconds": ("60",),
}
_UNREADABLE = {
    "labelSelector": ("=", "n in 1", "a b"),
    "fieldSelector": ("data.a=1", "a"),
    **dict.fromkeys(("limit", "resourceVersion", "continue", "timeoutSeconds"), ("x",)),
}
_DELETE: dict[str, tuple[Any, ...]] = {
    "propagationPolicy": ("Orphan", "Foreground", "Background", "Other"),
    "orphanDependents": (True, False),
    "gracePeriodSeconds": (0, 5, -1),
    "preconditions": ({"uid": "other"}, {"resourceVersion": "1"}, {}),
}
_FIELDS = (
    "spec.nodeName",
    "spec.host",
    "status.phase",
    "status.podIP",
    "status.podIPs",
    "type",
    "reason",
    "spec.type",
    "status.replicas",
    "spec.unschedulable",
    "metadata.namespace",
)


def _some(rng: Random, choices: dict[str, tuple[Any, ...]]) -> dict[str, Any]:
    return {name: rng.choice(choices[name]) for name in rng.sample(list(choices), rng.randrange(4))}


def cases(world: World, rng: Random) -> Iterator[Case]:
    yield stored("Namespace", "/api/v1/namespaces", {"metadata": {"name": "listed"}})
    for number, name in enumerate("abc"):
        yield stored(
            "ConfigMap",
            _LISTED,
            {"metadata": {"name": name, "labels": {"n": str(number), "ours": ""}}},
        )
    cached = Request("", "GET", f"{_LISTED}?resourceVersion=0&labelSelector=ours")
    world.session.wait(cached, lambda answer: len(answer.body["items"]) == 3)
    while True:
        [way] = rng.choices(("list", "watch", "select", "delete"), (4, 1, 1, 4))
        sample = rng.choice(world.samples)
        query = _some(rng, _LIST)
        if rng.random() < 0.3:  # alone: of two faults, either server may name the other first
            name = rng.choice(list(_UNREADABLE))
            query = {name: rng.choice(_UNREADABLE[name])}
        if way == "list":
            # Wherry's namespace has the ConfigMap kube-root-ca.crt, which Kubernetes makes by a
            # controller.
            query["labelSelector"] = ",".join(filter(None, ("ours", query.get("labelSelector"))))
            request = Request("ConfigMap list", "GET", f"{_LISTED}?{urlencode(query)}")
        elif way == "watch":  # of one object, because initial events come in no order
            query |= {"watch": "true", "fieldSelector": "metadata.name=a"}
            # Without a version, Kubernetes waits for a progress notice that etcd 3.4.16 does not
            # send.
            query["resourceVersion"] = query.get("resourceVersion") or "0"
            due = "labelSelector" not in query and query.get("sendInitialEvents") != "false"
            request = Request(
                "ConfigMap " + ("events" if due else "watch"),
                "GET",
                f"{_LISTED}?{urlencode(query)}",
            )
        elif way == "select":
            selector = urlencode({"fieldSelector": f"{rng.choice(_FIELDS)}=none"})
            request = Request(f"{sample.topic} list", "GET", f"{sample.collection}?{selector}")
        else:
            options = _some(rng, _DELETE) | {"dryRun": ["All"]}
            request = Request(f"{sample.topic} delete", "DELETE", sample.path, options)
        yield Case([request])


def discovery(world: World, rng: Random) -> Iterator[Case]:
    groups = [root.rpartition("/")[0] for root in world.roots if root.startswith("/apis/")]
    paths = [*world.roots, *groups, "/apis/none", "/apis/apps/v9", "/api/v1/none", "/api/v1/pods/a"]
    while True:
        path = rng.choice(paths)
        yield Case([Request(f"discovery {path}", "GET", path)])
