"""Stores and etcd as real processes, on real disks and links."""
