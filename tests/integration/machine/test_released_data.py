"""This checkout opens the data directory, snapshot, backup and history of every release.

Each release fills a hollow cluster once, with its own code. The tests work on copies of its files.
"""

import base64
import functools
import shutil
import subprocess
import sys
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from support import released
from support.clusters import hollow
from support.clusters.hollow import lasting_cluster
from support.waiting import until

pytestmark = pytest.mark.release
WITH_BACKUP_AND_HISTORY = released.ALL[released.ALL.index(released.THIRD) :]
NAME = "--name=m1"
CORE = "/api/v1/namespaces/shop"
APPS = "/apis/apps/v1/namespaces/shop"
CHANGES = f"/history/changes{CORE}/configmaps/settings"
WIDGETS = "/apis/example.org/v1/namespaces/shop/widgets"
MERGE = {"Content-Type": "application/merge-patch+json"}
LABELS = {"app": "web"}
POD = {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "c", "image": "nginx:1"}]}}
BYTES = base64.b64encode(bytes(range(256))).decode()
OBJECTS = {
    "/api/v1/namespaces/shop": {},
    f"{CORE}/configmaps/settings": {"data": {"mode": "grün\n"}, "binaryData": {"all": BYTES}},
    f"{CORE}/configmaps/large": {"data": {"text": "0123456789" * 50_000}},
    f"{CORE}/configmaps/deleted": {},
    f"{CORE}/secrets/password": {"data": {"key": BYTES}},
    f"{CORE}/serviceaccounts/robot": {},
    f"{CORE}/services/web": {
        "spec": {"type": "NodePort", "selector": LABELS, "ports": [{"port": 80}]}
    },
    f"{APPS}/deployments/web": {
        "spec": {"replicas": 2, "selector": {"matchLabels": LABELS}, "template": POD}
    },
    "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles/reader": {
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]
    },
}
SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
CUSTOM = {
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.org": {
        "spec": {
            "group": "example.org",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": SCHEMA}],
        }
    },
    f"{WIDGETS}/one": {
        "apiVersion": "example.org/v1",
        "kind": "Widget",
        "spec": {"size": 2**53 + 1},
    },
}
"""The first release had no CustomResourceDefinitions."""


@dataclass(frozen=True)
class Saved:
    """What a release has left in `folder`: `data`, `store.snap`, and perhaps two archives."""

    folder: Path
    port: int
    objects: dict[str, Any]
    changes: list[Any]


def wherry(*words, python=sys.executable):
    argv = [python, "-P", "-m", "wherry.cli", *words]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def read(cluster, path):
    code, answer = cluster.ask(path)
    assert code == 200, answer
    return answer


def running_pods(cluster):
    pods = read(cluster, f"{CORE}/pods")["items"]
    return [pod for pod in pods if pod["status"]["phase"] == "Running"]


def fill(cluster, objects):
    for path, content in objects.items():
        collection, _, name = path.rpartition("/")
        until(lambda served=collection: cluster.ask(served)[0] == 200, f"{collection} is served")
        body = {"metadata": {"name": name, "annotations": {"note": "kept"}}, **content}
        code, answer = cluster.ask(collection, method="POST", body=body)
        assert code == 201, answer
    change = {"data": {"mode": "blue"}}
    settings = f"{CORE}/configmaps/settings"
    assert cluster.ask(settings, method="PATCH", body=change, headers=MERGE)[0] == 200
    assert cluster.ask(f"{CORE}/configmaps/deleted", method="DELETE")[0] == 200
    until(lambda: len(running_pods(cluster)) == 2, "the pods")


def contents(cluster, paths):
    """Return the objects, without what controllers write at any time; None for a missing one."""
    found = {}
    for path in paths:
        code, obj = cluster.ask(path)
        assert code in (200, 404), obj
        if code == 200:
            obj.pop("status", None)
            for field in ("resourceVersion", "managedFields"):
                obj["metadata"].pop(field, None)
        found[path] = obj if code == 200 else None
    return found


def save(revision, folder):
    python = released.checkout(revision, folder / "release")
    data = folder / "data"
    port = hollow.first_port()
    changes = []
    objects = OBJECTS if revision == released.FIRST else OBJECTS | CUSTOM
    with lasting_cluster(data, port, NAME, python=python) as cluster:
        fill(cluster, objects)
        owned = [
            f"{path}/{each['metadata']['name']}"
            for path in (f"{CORE}/pods", f"{APPS}/replicasets")
            for each in read(cluster, path)["items"]
        ]
        before = contents(cluster, [*objects, *owned])
        socket = f"--socket={data / 'store.sock'}"
        wherry("store", "snapshot", "save", folder / "store.snap", socket, python=python)
        if revision in WITH_BACKUP_AND_HISTORY:
            until(lambda: len(cluster.ask(CHANGES)[1].get("items", ())) == 2, "the history")
            changes = read(cluster, CHANGES)["items"]
            wherry("backup", folder / "running.tar", f"--data-dir={data}", python=python)
    if revision in WITH_BACKUP_AND_HISTORY:
        wherry("backup", folder / "stopped.tar", f"--data-dir={data}", python=python)
    return Saved(folder, port, before, changes)


@pytest.fixture(scope="module")
def saved_by(tmp_path_factory):
    return functools.cache(lambda revision: save(revision, tmp_path_factory.mktemp(revision[:8])))


def copy_of(saved, tmp_path, *without):
    ignored = shutil.ignore_patterns("*.sock")
    data = shutil.copytree(saved.folder / "data", tmp_path / "data", ignore=ignored)
    for name in without:
        shutil.rmtree(data / name)
    return data


def check_whole_and_working(cluster, saved):
    assert contents(cluster, saved.objects) == saved.objects
    # After a new pod, the controllers and nodes have seen the old ones, and must have kept them.
    scale = f"{APPS}/deployments/web/scale"
    assert (
        cluster.ask(scale, method="PATCH", body={"spec": {"replicas": 3}}, headers=MERGE)[0] == 200
    )
    until(lambda: len(running_pods(cluster)) == 3, "a third pod")
    others = {path: obj for path, obj in saved.objects.items() if not path.startswith(APPS)}
    assert contents(cluster, others) == others
    assert len(read(cluster, f"{APPS}/replicasets")["items"]) == 1


def short(revision):
    return revision[:8]


@pytest.mark.parametrize("revision", released.ALL, ids=short)
def test_data_directory_of_each_release_opens(saved_by, revision, tmp_path):
    saved = saved_by(revision)
    with lasting_cluster(copy_of(saved, tmp_path), saved.port, NAME) as cluster:
        # The release's certificates: its kubeconfigs keep working.
        check_whole_and_working(replace(cluster, directory=saved.folder / "data"), saved)


@pytest.mark.parametrize("revision", released.ALL, ids=short)
def test_snapshot_of_each_release_is_restored(saved_by, revision, tmp_path):
    saved = saved_by(revision)
    data = copy_of(saved, tmp_path, "store")
    wherry("restore", saved.folder / "store.snap", NAME, f"--data-dir={data}", "--yes")
    with lasting_cluster(data, saved.port, NAME) as cluster:
        check_whole_and_working(cluster, saved)


@pytest.mark.parametrize("archive", ["running.tar", "stopped.tar"])
@pytest.mark.parametrize("revision", WITH_BACKUP_AND_HISTORY, ids=short)
def test_backup_of_each_release_is_restored(saved_by, revision, archive, tmp_path):
    saved = saved_by(revision)
    wherry("restore", saved.folder / archive, f"--data-dir={tmp_path / 'data'}", "--yes")
    with lasting_cluster(tmp_path / "data", saved.port, NAME) as cluster:
        check_whole_and_working(replace(cluster, directory=saved.folder / "data"), saved)


@pytest.mark.parametrize("revision", WITH_BACKUP_AND_HISTORY, ids=short)
def test_history_of_each_release_is_readable(saved_by, revision, tmp_path):
    saved = saved_by(revision)
    with lasting_cluster(copy_of(saved, tmp_path), saved.port, NAME) as cluster:
        until(lambda: cluster.ask(CHANGES)[0] == 200, "the history")
        assert read(cluster, CHANGES)["items"] == saved.changes
        created = datetime.fromtimestamp(saved.changes[0]["time"], UTC)
        past = f"/history/at/{created:%Y-%m-%dT%H:%M:%S.%fZ}{CORE}/configmaps/settings"
        assert read(cluster, past)["data"] == {"mode": "grün\n"}
