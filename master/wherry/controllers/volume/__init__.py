"""The controllers of PersistentVolumes and their claims (docs/claims.md)."""
