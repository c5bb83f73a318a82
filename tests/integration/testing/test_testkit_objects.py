"""What the kit's manual says of objects: `apply`, `patch`, `wait`, claims, and several clusters."""

import pytest

from support.clusters.kit import cluster as cluster
from support.clusters.kit import named
from support.waiting import until
from wherry.api.errors import ConflictError, StatusError
from wherry.testing import Cluster, WaitError


def test_apply_accepts_an_object_from_get_unless_it_is_outdated(cluster):
    cluster.apply(named("Secret", "a", data={"n": ""}))
    (listed,) = cluster.get("secrets")
    got = cluster.get("secret/a")
    listed["data"] = {"n": "MQ=="}
    assert cluster.apply(listed)[0]["data"] == listed["data"]
    assert "managedFields" in listed["metadata"]
    with pytest.raises(ConflictError):
        cluster.apply(got)


def test_patch_refuses_a_misspelt_field(cluster):
    for part in ("", "scale"):
        with pytest.raises(StatusError, match=r'unknown field "spec\.replica"'):
            cluster.patch(
                "deploy/ready", {"spec": {"replica": 2}}, namespace="kept", subresource=part
            )


def test_wait_does_not_abort_when_a_process_exits_successfully(cluster):
    done = cluster.run(["true"])
    until(lambda: done.returncode == 0, "its end")
    with pytest.raises(WaitError, match="not within 0 s"):
        cluster.wait("cm/never", timeout=0)


def test_claims_are_bound_by_the_default_provisioner_or_to_a_volume(cluster):
    def claim(name, mode):
        spec = {"storageClassName": name, "accessModes": [mode]}
        spec["resources"] = {"requests": {"storage": "1Gi"}}
        return named("PersistentVolumeClaim", name, spec=spec)

    names = ("standard", "shared")
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names]
    pod = named("Pod", "p", spec={"containers": [{"name": "a", "image": "a"}], "volumes": volumes})
    cluster.apply(claim("standard", "ReadWriteOnce"), claim("shared", "ReadWriteMany"), pod)
    cluster.advance(20)
    assert [each["status"]["phase"] for each in cluster.get("pvc")] == ["Pending", "Pending"]

    default = cluster.get("storageclass/local-path")
    volume = {"storageClassName": "shared", "accessModes": ["ReadWriteMany"]}
    volume |= {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/shared"}}
    cluster.apply(default | {"metadata": {"name": "standard"}})
    cluster.apply(named("PersistentVolume", "shared", spec=volume))
    cluster.advance(30)
    cluster.wait("pod/p", "condition=Ready")


def test_independent_clusters_share_no_uids_or_token_keys(cluster):
    with Cluster(nodes=0) as other:
        uids = {each.get("ns/kube-system")["metadata"]["uid"] for each in (cluster, other)}
        assert len(uids) == 2
        path = "/api/v1/namespaces/default/serviceaccounts/default/token"
        token = cluster.request("POST", path, {"spec": {}})["status"]
        reviews = "/apis/authentication.k8s.io/v1/tokenreviews"
        review = {"spec": {"token": token["token"]}}
        assert cluster.request("POST", reviews, review)["status"]["authenticated"]
        assert not other.request("POST", reviews, review)["status"].get("authenticated")
