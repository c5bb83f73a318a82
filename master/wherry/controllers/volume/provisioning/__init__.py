"""Creates, deletes, expands and attaches volumes: what the sidecars of a CSI driver do.

Begin with `backend.py`, which defines the interface `StorageBackend`, and go on to
`volume_controllers.py`, which has the controllers for any backend. They meet the binder only
through Kubernetes' annotations, so other provisioners work beside them.

There are two backends. `local_path.py` makes each volume a directory on a node;
`local_path_origin.py` and `local_path_use.py` record whose that volume is and whether it has a
directory, and `local_path_marks.py` keeps it off the directories that it has left. `csi.py` calls a
CSI driver with the parameters from `csi_parameters.py`, and `attacher.py` carries out that driver's
VolumeAttachments.
"""
