"""Creates, deletes, expands and attaches volumes: what the sidecars of a CSI driver do.

`volume_controllers` has the controllers for any `StorageBackend`; `local_path` and `csi` are the
two backends. They meet the binder only through Kubernetes' annotations, so other provisioners work
beside them.
"""
