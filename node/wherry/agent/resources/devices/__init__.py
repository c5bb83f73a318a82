"""Device plugins: `registry` tracks them, and `allocator` gives their devices to containers."""
