"""The controllers of dynamic resource allocation (docs/devices.md); the scheduler allocates."""
