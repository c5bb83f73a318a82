"""Agents on hollow and real runtimes, with images, volumes and devices."""
