"""Masters under `wherry up` whose data directories go back, as after reverting a virtual
machine.
"""

import re
import shutil
from pathlib import Path

import pytest

from support.clusters.master_hosts import Machines, machines
from support.waiting import until

pytestmark = pytest.mark.release
VOTERS = {"m1": False, "m2": False, "m3": False}


def config_maps(made: Machines, name: str) -> set[str]:
    """Return the names as the API server's cache has them."""
    path = "/api/v1/namespaces/default/configmaps?resourceVersion=0"
    listed = until(lambda: made.kubectl(name, "get", "--raw", path), f"{name} serves")
    return set(re.findall(r'"name":"(x-\w+)"', listed))


def create(made: Machines, name: str, config_map: str) -> None:
    until(lambda: made.kubectl(name, "create", "configmap", config_map), f"{name} takes writes")


def test_first_master_rolled_back_to_its_single_member_state_rejoins(tmp_path: Path) -> None:
    with machines(tmp_path, 3) as made:
        flags = ("--role", "master", "--name", "m1", "--address", made.address("m1"))
        made.up("m1", *flags)
        create(made, "m1", "x-alone")
        made.stop("m1")
        shutil.copytree(made.data("m1"), tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))
        made.up("m1", *flags)
        made.become_master("m2", "m1")
        made.become_master("m3", "m1")
        create(made, "m2", "x-three")

        def roll_back() -> None:
            made.kill("m1")
            shutil.rmtree(made.data("m1"))
            shutil.copytree(tmp_path / "copy", made.data("m1"))

        def rejoined(names: set[str]) -> None:
            until(lambda: "store.diverged-1" in made.log("m1"), "m1 is stopped")
            until(lambda: made.members("m1") == VOTERS, "three voters")
            for name in VOTERS:
                until(lambda name=name: config_maps(made, name) == names, f"{name} has {names}")

        # Its fellows reach it before it is ready.
        roll_back()
        made.up("m1", *flags)
        rejoined({"x-alone", "x-three"})

        # They are down, and it takes writes. Its member id was replaced the first time.
        roll_back()
        for name in ("m2", "m3"):
            made.kill(name)
        made.up("m1", *flags)
        create(made, "m1", "x-astray")
        for name in ("m2", "m3"):
            made.up(name, "--runtime", "hollow", ready=name == "m3")  # m2 alone is no majority
        rejoined({"x-alone", "x-three"})
        create(made, "m1", "x-one")
        until(lambda: "x-one" in config_maps(made, "m3"), "one cluster")

        status = ("status", "--data-dir", str(made.data("m1")))
        said = made.run("m1", *status)
        assert said.returncode
        (command,) = re.findall(r"'(wherry store dump .*?)'", said.stdout)
        assert "x-astray" in made.shell("m1", command)
        (made.data("m1") / "store.diverged-1").rename(tmp_path / "kept")
        until(lambda: not made.run("m1", *status).returncode, "the status is OK")
