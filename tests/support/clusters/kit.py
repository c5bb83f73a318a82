"""For tests of the test kit: one template for each worker, and objects that they share."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support import forks
from wherry.testing import Cluster

WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget, shortNames: [wg]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


class QuickCluster(Cluster):
    """A new cluster whose process is forked after its imports; for tests that are not about its
    start.
    """

    def _start_process(self, control):
        return forks.popen(
            [*forks.KIT, 0],
            stdin=control,
            stdout=sys.__stderr__,
            stderr=sys.__stderr__,
            start_new_session=True,
        )


def is_gone(pid: int | str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def named(kind: str, name: str, api_version: str = "v1", **fields: Any) -> dict[str, Any]:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def deployment(name: str, replicas: int = 1, *, load: str = "", **container: Any) -> dict[str, Any]:
    metadata = {
        "labels": {"app": name},
        "annotations": {"wherry.io/hollow-load": load} if load else {},
    }
    spec = {"containers": [{"name": "app", "image": "nginx", **container}]}
    template = {"metadata": metadata, "spec": spec}
    selector = {"matchLabels": {"app": name}}
    return named(
        "Deployment",
        name,
        "apps/v1",
        spec={"replicas": replicas, "selector": selector, "template": template},
    )


@pytest.fixture(scope="session")
def template() -> Iterator[Cluster]:
    """A cluster with the kind Widget, and the running Deployment `ready` in the namespace
    `kept`.
    """
    with QuickCluster() as prepared:
        prepared.apply(WIDGETS, named("Namespace", "kept"), deployment("ready"), namespace="kept")
        prepared.wait("deploy/ready", "condition=Available", namespace="kept")
        yield prepared


@pytest.fixture
def cluster(template: Cluster) -> Iterator[Cluster]:
    with template.fork() as fork:
        yield fork
