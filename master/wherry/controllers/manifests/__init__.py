"""The directory of manifests that a master applies."""
