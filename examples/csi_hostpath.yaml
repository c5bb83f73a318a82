# What the cluster must know about the driver csi_hostpath.py.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: hostpath.csi.wherry.io}
spec:
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent, Ephemeral]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: csi-hostpath}
provisioner: hostpath.csi.wherry.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
