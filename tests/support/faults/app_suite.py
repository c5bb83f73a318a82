"""The operator's own tests, as a user would write them; `$APP_BUG` chooses its bug."""

import os
import sys
from pathlib import Path

import pytest

from wherry.testing import Cluster

DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: apps.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: App, plural: apps}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
"""
APP = "{apiVersion: example.com/v1, kind: App, metadata: {name: web}, spec: {size: 1}}"
COMMAND = [sys.executable, "-S", "-P", Path(__file__).with_name("app_operator.py")]


@pytest.fixture(scope="session")
def wherry_template():
    with Cluster(nodes=0) as cluster:
        cluster.apply(DEFINITION)
        yield cluster


@pytest.fixture
def cluster(wherry_cluster):
    wherry_cluster.run([*COMMAND, os.environ.get("APP_BUG", "")])
    return wherry_cluster


def test_create(cluster):
    cluster.apply(APP)
    cluster.wait("app/web", "condition=Ready")


def test_recreate(cluster):
    test_create(cluster)
    cluster.delete("app/web")
    cluster.wait("app/web", "delete")
    test_create(cluster)
