"""Which hostPath volumes hold data that no backup has."""

import msgspec
import pytest

from support.controllers.one_pass import view
from support.objects.volume_states import CSI, controlled_by, pv
from wherry.api.volumes import backup
from wherry.api.volumes.host_paths import HostPathPod, without_saved, written_paths

DATA = {"hostPath": {"path": "/srv/data"}}


@pytest.mark.parametrize(
    ("namespace", "meta", "source", "paths"),
    [
        ("shop", {}, DATA, ["/srv/data"]),
        ("shop", controlled_by("ReplicaSet", "r"), DATA, ["/srv/data"]),
        ("shop", controlled_by("DaemonSet", "d"), DATA, []),
        ("kube-system", {}, DATA, []),
        ("shop", {}, {"emptyDir": {}}, []),
        ("shop", {}, {"hostPath": {"path": "/srv/data", "type": "Socket"}}, []),
    ],
)
def test_only_files_of_pods_that_do_not_serve_the_node_are_data(namespace, meta, source, paths):
    spec = {"volumes": [{"name": "a", **source}], "containers": [{"volumeMounts": [{"name": "a"}]}]}
    pod = msgspec.convert({"metadata": meta, "spec": spec}, HostPathPod)
    assert written_paths(pod, namespace) == paths


SAVED = {backup.SAVED: "c"}


@pytest.mark.parametrize(
    ("volume", "is_saved"),
    [
        (pv(notes=SAVED, **DATA), True),
        (pv(notes=SAVED, local={"path": "/srv"}), True),
        (pv(notes=SAVED, local={"path": "/srv/dat"}), False),
        (pv(notes=SAVED, csi=CSI), False),
        (pv(**DATA), False),
    ],
)
def test_path_in_a_volume_with_a_backup_is_saved(volume, is_saved):
    assert without_saved(["/srv/data"], [view(volume)]) == ([] if is_saved else ["/srv/data"])
