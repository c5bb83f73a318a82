"""Undos after random mistakes, which are killed at random writes.

`--to` gives the objects of that time. Under git and an operator, no undo destroys data, displaces
it without a consent, or hides a copy.
"""

import subprocess
from pathlib import Path
from random import Random

import pytest

from support.clusters import gitops
from support.clusters.kept import claim, read_rows, write_rows
from support.clusters.kit import deployment, named
from support.clusters.undo import (
    ALL_CONSENTS,
    RBAC,
    Shop,
    binding,
    config_map,
    killed_after,
    policy,
    secret,
    service,
)
from support.search import sized
from support.waiting import until
from wherry.api.errors import InvalidError

OF_THE_SERVER = ("uid", "resourceVersion", "generation", "creationTimestamp", "managedFields")


def random_object(shop: Shop, rng: Random) -> tuple[str, dict]:
    """Return one of 27 objects with random content, and its TYPE/NAME."""
    name = rng.choice("abc")
    number = rng.randrange(1, 5)
    rules = [
        {"apiGroups": [""], "resources": ["pods"], "verbs": rng.sample(["get", "list", "watch"], 2)}
    ]
    job = {
        "template": {
            "spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]}
        }
    }
    cron = {"schedule": f"0 0 {number} 1 *", "suspend": True, "jobTemplate": {"spec": job}}
    made = {
        "cm": config_map(name, **{f"k{number}": name}) | {"immutable": number == 1},
        "secret": secret(name, f"password {number}"),
        "deploy": deployment(name, number % 2, image=f"nginx:{number}"),
        "svc": service(name, number, type=rng.choice(["ClusterIP", "NodePort"])),
        "role": named("Role", name, f"{RBAC}/v1", rules=rules),
        "rolebinding": binding(name, rng.choice(["view", "edit"]), f"user{number}"),
        "netpol": policy(name, *range(1, number)),
        "cronjob": named("CronJob", name, "batch/v1", spec=cron),
        f"widgets.{shop.group}": shop.widget(name, **{f"k{number}": [number]}),
    }
    kind = rng.choice(sorted(made, key=lambda each: each.partition(".")[0]))
    if rng.random() < 0.5:
        made[kind]["metadata"]["labels"] = {f"l{number}": name}
    return f"{kind}/{name}", made[kind]


def write_randomly(shop: Shop, rng: Random, count: int, deletions: float) -> set[str]:
    touched = set()
    for _ in range(count):
        what, obj = random_object(shop, rng)
        touched.add(what)
        if rng.random() < deletions and shop.get(what):
            shop.delete(what)
            continue
        try:
            shop.apply(obj)
        except InvalidError:  # an immutable field
            shop.delete(what)
            shop.apply(obj)
    return touched


def content(shop: Shop, what: str) -> dict | None:
    if obj := shop.get(what):
        obj.pop("status", None)
        meta = obj["metadata"]
        obj["metadata"] = {name: meta[name] for name in meta.keys() - OF_THE_SERVER}
        obj["metadata"].pop("annotations", None)  # only the Deployment's revision
    return obj


@pytest.mark.parametrize("seed", [0, 3, *range(4, sized(0, release=16))])
def test_undo_to_a_time_restores_objects_after_random_changes(shop, seed):
    rng = Random(seed)
    shop.define()
    names = write_randomly(shop, rng, 30, deletions=0.1)
    expected = {what: obj for what in names if (obj := content(shop, what))}
    then = shop.now()
    later = write_randomly(shop, rng, 30, deletions=0.5) - expected.keys()
    if seed % 2:
        shop.delete()
    if seed % 4 > 1:
        shop.delete(f"crd/widgets.{shop.group}")
    kept = {what: content(shop, what) for what in later if seed % 4 == 0}

    words = shop.words("undo", f"ns/{shop.name}", "--yes", "--to", then, *ALL_CONSENTS)
    for writes in (rng.randrange(1, 4), rng.randrange(1, 8)):
        killed = subprocess.run(killed_after(writes, *words), capture_output=True, check=False)
        assert killed.returncode == -9, killed
    shop.undo("", "--to", then, *ALL_CONSENTS)

    assert {what: content(shop, what) for what in expected | kept} == expected | kept
    assert "Nothing to do" in shop.undo("", "--to", then, *ALL_CONSENTS)
    shop.client.delete(f"ns/{shop.name}")


class Applications:
    """Git's four kinds of applications with volumes, and all rows that they have ever written."""

    def __init__(self, shop: Shop, rng: Random, database: gitops.Database, folder: Path) -> None:
        self.shop = shop
        self.rng = rng
        self.database = database
        instances = rng.randint(1, 2)
        replicas = rng.randint(1, 2)
        objects = [
            *gitops.static_volume(shop, "photos", folder),
            claim("notes"),
            gitops.application("web", "notes", "photos"),
            gitops.stateful_set("db", replicas, whenDeleted="Delete"),
            shop.widget("pg", instances=instances),
        ]
        self.git = gitops.Repository(shop, objects)
        self.of_operator = [f"pg-{n + 1}" for n in range(instances)]
        self.of_set = [f"data-db-{n}" for n in range(replicas)]
        self.claims = ["photos", "notes", *self.of_operator, *self.of_set]
        self.folders = folder, shop.directory.parent / "volumes"
        self.written: set[str] = set()
        shop.apply(gitops.static_volume(shop, "music", folder)[0])

    def deploy(self) -> None:
        """Apply git's objects, and write into each empty volume."""
        self.git.apply()
        self.database.wait()
        for name in self.claims:
            if read_rows(self.shop, name) is None:
                self.written.add(rows := f"{self.shop.name} {name} {len(self.written)}")
                write_rows(self.shop, name, rows)
                if self.rng.random() < 0.3:
                    gitops.retain(self.shop, name)

    def prune(self) -> str:
        """Make a mistake, and return the object to undo."""
        what, kinds, claims = self.rng.choice(
            [
                (f"ns/{self.shop.name}", (), ()),
                (f"ns/{self.shop.name}", (), ()),
                (self.database.what, ("Widget",), self.of_operator),
                ("sts/db", ("StatefulSet", "Widget"), self.of_set + self.of_operator),
                ("deploy/web", ("Deployment", "PersistentVolumeClaim", "PersistentVolume"), ()),
            ]
        )
        self.git.prune(*kinds)
        until(lambda: not any(self.shop.get(f"pvc/{each}") for each in claims), "the PVCs' end")
        return what

    def rows(self) -> dict[str, str | None]:
        return {n: read_rows(self.shop, n) for n in self.claims if self.shop.get(f"pvc/{n}")}

    def undo(self, wanted: dict, what: str, *flags: str) -> str:
        """Run an undo, and check what it has kept and said."""
        before = self.rows()
        shop = self.shop
        words = ("undo", what, "--yes", *flags)
        if self.rng.random() < 0.5:
            argv = killed_after(self.rng.randrange(1, 40), *shop.words(*words))
            killed = subprocess.run(argv, capture_output=True, check=False)
            assert killed.returncode in (0, 3, -9), killed
        ran = shop.run(*words)
        print(words, ran.text)
        assert ran.code in (0, 3)
        files = (file for folder in self.folders for file in folder.rglob("rows"))
        assert self.written <= {file.read_text() for file in files}
        assert "claimRef" not in shop.get(f"pv/{shop.name}-music")["spec"]
        assert "is gone" not in ran.text
        if "--allow=replace-data" not in flags:
            assert self.rows().items() >= before.items()
        for name, _ in wanted.items() - self.rows().items():
            assert f"persistentvolumeclaim/{name}" in ran.text
            assert "Nothing to do" not in ran.text
        return ran.text


@pytest.mark.parametrize("seed", range(sized(2, release=8)))
def test_undo_under_git_and_an_operator_loses_and_hides_no_data(shop, seed, tmp_path):
    rng = Random(seed)
    shop.define()
    with gitops.running_operator(shop) as database:
        applications = Applications(shop, rng, database, tmp_path)
        applications.deploy()
        wanted = applications.rows()
        for _ in range(sized(1, release=2)):
            what = applications.prune()
            if rng.random() < 0.7:
                applications.deploy()
            applications.undo(wanted, what, *rng.sample(ALL_CONSENTS, rng.randrange(4)))
            applications.undo(wanted, what, *ALL_CONSENTS)
            applications.deploy()
            assert applications.rows() == wanted
    shop.client.delete(f"ns/{shop.name}")
