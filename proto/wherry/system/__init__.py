"""Low-level helpers for all layers: malloc tuning, random names, files and release data."""
