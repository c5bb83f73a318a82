"""Device plugins: `registry` knows plugins and their devices, `allocator` gives devices to containers."""
