"""The views that only read: Home, tables, and an object with its tabs."""
