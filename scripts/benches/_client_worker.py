"""One client library in a process of its own; `client.py` starts it.

Prints the CPU seconds of all its threads for each task. Each library has its defaults, and reads
every object's name. Nothing else is imported first, since the import is one of the tasks.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, NamedTuple

NAMESPACE = "default"


class Calls(NamedTuple):
    get: Callable[[str], object]
    create: Callable[[dict[str, Any]], object]
    list: Callable[[], Iterable[object]]
    watch: Callable[[], Iterable[object]]


def wherry(protocol: Any = "grpc") -> Calls:
    from wherry.client import Client

    client = Client(protocol=protocol)
    return Calls(
        lambda name: client.get(f"pod/{name}")["metadata"]["name"],
        client.create,
        lambda: (pod["metadata"]["name"] for pod in client.list("pods")),
        lambda: (pod["metadata"]["name"] for _, pod in client.watch("pods")),
    )


def kr8s() -> Calls:
    library: Any = __import__("kr8s.objects")
    api = library.api()
    objects = library.objects
    return Calls(
        lambda name: objects.Pod.get(name, namespace=NAMESPACE).name,
        lambda obj: objects.ConfigMap(obj, namespace=NAMESPACE).create(),
        lambda: (pod.name for pod in api.get("pods", namespace=NAMESPACE)),
        lambda: (pod.name for _, pod in api.watch("pods", namespace=NAMESPACE)),
    )


def lightkube() -> Calls:
    library: Any = __import__("lightkube.resources.core_v1")
    client = library.Client()
    core = library.resources.core_v1
    return Calls(
        lambda name: client.get(core.Pod, name).metadata.name,
        lambda obj: client.create(core.ConfigMap.from_dict(obj)),
        lambda: (pod.metadata.name for pod in client.list(core.Pod)),
        lambda: (pod.metadata.name for _, pod in client.watch(core.Pod)),
    )


def official() -> Calls:
    from kubernetes import client, config, watch

    config.load_kube_config()
    api = client.CoreV1Api()
    events = watch.Watch().stream(api.list_namespaced_pod, NAMESPACE)
    return Calls(
        lambda name: api.read_namespaced_pod(name, NAMESPACE).metadata.name,
        lambda obj: api.create_namespaced_config_map(NAMESPACE, obj),
        lambda: (pod.metadata.name for pod in api.list_namespaced_pod(NAMESPACE).items),
        lambda: (event["object"].metadata.name for event in events),
    )


LIBRARIES: dict[str, Callable[[], Calls]] = {
    "Client": wherry,
    "Client over REST": lambda: wherry("rest"),
    "kr8s": kr8s,
    "lightkube": lightkube,
    "official": official,
}


def report(task: Callable[[], object], times: int = 1) -> None:
    began = time.process_time()
    for _ in range(times):
        task()
    print((time.process_time() - began) / times, flush=True)


def take(names: Iterable[object], count: int) -> None:
    if len(list(islice(names, count))) != count:
        raise SystemExit(f"expected {count} objects")


def main(library: str, requests: int, pods: int, events: int) -> None:
    began = time.process_time()
    calls = LIBRARIES[library]()
    calls.get("pod-0")
    print(time.process_time() - began, flush=True)
    if not requests:
        return
    report(lambda: calls.get("pod-0"), requests)
    head = {"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"}}
    names = (f"{os.getpid()}-{number}" for number in range(requests))
    report(lambda: calls.create({**head, "metadata": {"name": next(names)}}), requests)
    report(lambda: take(calls.list(), pods), 3)
    watch = iter(calls.watch())
    take(watch, pods)
    print("watching", flush=True)
    report(lambda: take(watch, events))
    os._exit(0)  # not every library ends an open watch


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
