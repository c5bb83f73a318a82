"""`wherry restore` and `wherry join --again` on masters whose owner starts `wherry up`."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.clusters.master_hosts import Machines, machines
from support.waiting import until


def done(made: Machines, name: str, *words: object) -> str:
    return made.done(name, *map(str, words), f"--data-dir={made.data(name)}")


def first(made: Machines) -> None:
    made.up("m1", "--runtime", "hollow", "--name", "m1", "--address", made.address("m1"))


def config_maps(made: Machines, name: str) -> set[str]:
    return set(made.kubectl(name, "get", "configmaps", "-o", "name").split())


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.release)])
def test_masters_go_back_to_a_snapshot(tmp_path: Path, count: int) -> None:
    masters = ["m1", "m2", "m3"][:count]
    with machines(tmp_path, count) as made, ThreadPoolExecutor() as beside:
        first(made)
        for name in masters[1:]:
            made.become_master(name, "m1")
        assert made.kubectl("m1", "create", "configmap", "before")
        done(made, "m1", "store", "snapshot", "save", file := tmp_path / "now.snap")
        assert made.kubectl(masters[-1], "create", "configmap", "after")
        for name in masters:
            made.stop(name)
        joins = [beside.submit(done, made, each, "join", "--again", "-y") for each in masters[1:]]
        assert "lost: configmaps/default/after" in done(made, "m1", "restore", file, "--yes")
        first(made)
        for name, join in zip(masters[1:], joins, strict=True):
            assert "store.replaced-1" in join.result()
            made.up(name, "--runtime", "hollow", ready=False)
        for name in masters:
            until(lambda name=name: "configmap/before" in config_maps(made, name), f"{name} serves")
            assert "configmap/after" not in config_maps(made, name)
        until(lambda: made.members("m1") == dict.fromkeys(masters, False), "all vote")
        assert made.kubectl(masters[-1], "create", "configmap", "new")
        until(lambda: not made.not_ready("m1"), "all nodes")


@pytest.mark.release
def test_joined_masters_backup_restores_as_a_single_joinable_master(tmp_path: Path) -> None:
    with machines(tmp_path, 2) as made:
        file = str(tmp_path / "m2.tar")
        data = ("--data-dir", str(made.data("m2")))
        first(made)
        made.become_master("m2", "m1")
        assert made.kubectl("m1", "create", "configmap", "before")
        (remedy,) = re.findall(
            "run 'wherry (.*?)'",
            made.run("m1", "backup", file, f"--data-dir={made.data('m1')}").stderr,
        )
        made.done("m1", *remedy.replace("FILE", str(tmp_path / "recovery.yaml")).split())
        made.done("m2", "backup", file, *data)
        assert Path(file).read_bytes().startswith(b"age-encryption.org")
        assert made.kubectl("m1", "create", "configmap", "after")
        made.stop("m1")
        status = made.run("m2", "status", *data)
        assert status.returncode == 2
        assert "no quorum: 1 of 2 voters answer, not m1" in status.stdout
        assert "is in use by 'wherry up'" in made.run("m2", "restore", file, *data).stderr
        made.stop("m2")
        assert "To bring back m1" in made.done("m2", "restore", file, "--yes", *data)
        made.up("m2")
        assert made.members("m2") == {"m2": False}
        done(made, "m1", "join", "--again", "--yes")
        first(made)
        found = until(lambda: config_maps(made, "m1"), "m1 serves")
        assert ("configmap/before" in found, "configmap/after" in found) == (True, False)


@pytest.mark.release
def test_masters_that_are_named_by_flags_follow_a_restore(tmp_path: Path) -> None:
    """Two empty stores with the first start's flags must not begin a cluster of their own."""
    masters = ["m1", "m2", "m3"]
    with machines(tmp_path, 3) as made:
        named = [f"--master={name}={made.address(name)}" for name in masters]

        def up(name: str) -> None:
            own = ("--role=master", f"--name={name}", f"--address={made.address(name)}")
            made.up(name, *own, *named, ready=False)

        done(made, "m1", "init", *named)
        for name in masters[1:]:
            shutil.copytree(made.data("m1"), made.data(name))
        for name in masters:
            up(name)
        until(lambda: made.kubectl("m1", "create", "configmap", "before"), "a write")
        for name in masters:
            until(lambda name=name: "logs are in" in made.log(name), f"{name} is ready")
        for name in reversed(masters):
            made.stop(name)
        done(made, "m1", "restore", made.data("m1") / "store", "--yes")
        up("m1")
        for name in masters[1:]:
            done(made, name, "join", "--again", "--yes")
        for name in masters[1:]:
            up(name)
        until(lambda: made.members("m1") == dict.fromkeys(masters, False), "all vote")
        until(lambda: "configmap/before" in config_maps(made, "m3"), "m3 serves")
