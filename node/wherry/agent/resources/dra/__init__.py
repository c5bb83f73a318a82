"""The node's part of dynamic resource allocation (docs/devices.md)."""
