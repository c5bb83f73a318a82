"""The same situations on Wherry and on Kubernetes: the same cause, and a command that ends it."""

from pathlib import Path

import pytest

from support.clusters.kit import QuickCluster
from support.why.kubernetes import kubernetes
from support.why.objects import (
    BROKEN,
    DISRUPTIVE,
    HEALTHY,
    NODES,
    define_widgets,
    publish_addresses,
)
from support.why.play import World, play


@pytest.mark.release
def test_why_names_each_cause_and_a_working_fix_on_wherry() -> None:
    with QuickCluster(nodes=len(NODES), history=True) as cluster:

        def tick() -> None:
            publish_addresses(cluster)
            cluster.advance(10)

        define_widgets(cluster)
        world = World(cluster, tick, cluster.stop_node)
        play(world, (*BROKEN, *HEALTHY))
        play(world, DISRUPTIVE)


@pytest.mark.release
def test_why_names_each_cause_and_a_working_fix_on_kubernetes(tmp_path: Path) -> None:
    with kubernetes(tmp_path) as world:
        play(world, (*BROKEN, *HEALTHY))
        play(world, DISRUPTIVE)
