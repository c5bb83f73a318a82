"""The flag that the manual names replaces the image of the pod that empties a volume."""

from support.clusters.hollow import hollow_cluster
from support.waiting import until

IMAGE = "does-not-exist/own:1"  # a hollow node never starts it, so the pod stays


def test_recycler_pod_uses_the_image_given_by_the_flag(tmp_path):
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": "/srv/old"},
        "persistentVolumeReclaimPolicy": "Recycle",
        "claimRef": {"namespace": "default", "name": "gone", "uid": "1"},
    }
    flag = f"--kube-controller-manager-arg=pv-recycler-image={IMAGE}"
    with hollow_cluster(tmp_path, flag) as cluster:
        volume = {"metadata": {"name": "old"}, "spec": spec}
        assert cluster.ask("/api/v1/persistentvolumes", method="POST", body=volume)[0] == 201
        (pod,) = until(lambda: cluster.ask("/api/v1/pods")[1]["items"])
    assert pod["spec"]["containers"][0]["image"] == IMAGE
