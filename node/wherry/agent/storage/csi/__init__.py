"""The node part of CSI: drivers register, and stage and publish volumes for pods.

Begin with `driver.py`, which has the steps that set up and tear down a volume.

    plugins        tracks the registered CSI drivers, and keeps their entries in Node and CSINode
    calls          makes the calls to a CSI driver, with the Secrets and tokens that they carry
    volume_record  the record on disk from which a restarted agent continues those steps
"""
