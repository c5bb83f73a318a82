"""What a rehearsal leaves out of the living cluster's settings, and which pods it starts."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from support.objects.agent import pod
from wherry.agent.plugins.interface import PrepareError
from wherry.agent.plugins.recovery_rehearsal_gate import RehearsalGate
from wherry.api.volumes.backup import POD_LABEL
from wherry.api.volumes.rehearsal import NAMESPACES
from wherry.machine.install import packages
from wherry.machine.recovery.rehearsal import rehearsal_flags


def test_rehearsal_drops_flags_that_point_to_the_live_cluster() -> None:
    saved = {
        "api-address": "192.0.2.9",
        "snapshot-dir": "/mnt/share",
        "datastore-endpoint": "https://192.0.2.21:2479",
        "datastore-cafile": "/etc/etcd/ca.crt",
        "enable": ["acme,backup", "alerts", "multicluster", "theirs", "ingress"],
        "kube-apiserver-arg": ["--audit-webhook-config-file=/a", "store=etcd://m1", "v=2"],
        "store-arg": ["snapshot-dir=/mnt/share"],
        "cluster-cidr": "10.1.0.0/16",
    }
    assert rehearsal_flags(saved) == {
        "enable": ["backup", "ingress"],
        "kube-apiserver-arg": ["v=2"],
        "cluster-cidr": "10.1.0.0/16",
        "kubelet-arg": ["rehearsal"],
        "kube-proxy-arg": ["rehearsal"],
    }


@pytest.mark.parametrize(
    ("namespace", "labels", "asked", "starts"),
    [
        ("shop", {}, "", False),
        ("shop", {}, "shopping", False),
        ("shop", {POD_LABEL: "u"}, "", False),
        ("kube-system", {}, "", False),
        ("kube-system", {POD_LABEL: "u"}, "", True),
        ("shop", {}, "db, shop", True),
        ("shop", {}, "*", True),
    ],
)
def test_rehearsal_starts_only_the_selected_pods(namespace, labels, asked, starts) -> None:
    one = pod({})
    one = replace(one, metadata=replace(one.metadata, namespace=namespace, labels=labels))
    with contextlib.nullcontext() if starts else pytest.raises(PrepareError, match=NAMESPACES):
        asyncio.run(RehearsalGate("n1", lambda: {NAMESPACES: asked}).prepare(one))


@pytest.mark.parametrize(
    ("manager", "installed", "told"),
    [
        ("apt", ("lego", "restic"), ["helm"]),
        ("dnf", ("restic",), ["lego", "helm"]),
        (None, (), ["lego", "restic", "helm"]),
    ],
)
def test_add_on_dependencies_are_installed_or_reported(manager, installed, told) -> None:
    roles = {"node": False, "own_runtime": False, "pip": False}
    lacks = packages.missing_programs((), **roles, addons=("acme", "backup", "helm"))
    assert (packages.packages_of(lacks, manager) if manager else ()) == installed
    assert [line.split()[0] for line in packages.manual_install_hints(lacks, manager)] == told
    assert packages.essential_programs(lacks) == []
