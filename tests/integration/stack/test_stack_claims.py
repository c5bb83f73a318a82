"""A second deploy leaves a stack's claims as their owner has changed them."""

import asyncio

from support.clusters.kit import QuickCluster
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.stack.deploy import Deployer
from wherry.stack.model import Stack


def test_an_enlarged_claim_keeps_its_size():
    def size(amount):
        return {"resources": {"requests": {"storage": amount}}}

    async def deploy():
        stack = Stack("shop")
        spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "growing", **size("1Gi")}
        stack.add("v1", "PersistentVolumeClaim", "data", spec=spec)
        async with RestApi(load(cluster.kubeconfig)) as api:
            await Deployer(api, "shop", lambda _: None, 60).deploy(stack)

    with QuickCluster(nodes=0) as cluster:
        cluster.apply("""
            apiVersion: storage.k8s.io/v1
            kind: StorageClass
            metadata: {name: growing}
            provisioner: example.com/none
            allowVolumeExpansion: true
            ---
            apiVersion: v1
            kind: PersistentVolume
            metadata: {name: data}
            spec:
              storageClassName: growing
              accessModes: [ReadWriteOnce]
              capacity: {storage: 1Gi}
              hostPath: {path: /data}
        """)
        asyncio.run(deploy())
        cluster.wait("pvc/data", lambda pvc: pvc["status"]["phase"] == "Bound", namespace="shop")
        cluster.patch("pvc/data", {"spec": size("5Gi")}, namespace="shop")
        asyncio.run(deploy())
        spec = cluster.get("pvc/data", namespace="shop")["spec"]
        assert spec["resources"] == size("5Gi")["resources"]
