"""After random changes and deletions, `--to` gives the objects of that time, also if it is killed."""

import subprocess
from random import Random

import pytest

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
from wherry.api.errors import InvalidError

OF_THE_SERVER = ("uid", "resourceVersion", "generation", "creationTimestamp", "managedFields")


def random_object(shop: Shop, rng: Random) -> tuple[str, dict]:
    """Return one of 27 objects with random content, and its TYPE/NAME."""
    name, number = rng.choice("abc"), rng.randrange(1, 5)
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


@pytest.mark.parametrize("seed", [0, 3, *range(4, sized(0, release=60))])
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
