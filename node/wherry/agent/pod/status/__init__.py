"""A pod's `.status`: `render` and `conditions` compute it, `reporter` and `writer` send it."""
