"""The volumes of pods: `pod_volume_directories.py` chooses a driver for each, from `drivers/` or
`csi/`.
"""
