"""The volumes of pods: `volumes.py` chooses a driver for each, from `drivers/` or `csi/`."""
