"""The subresources, one module each; `actions` dispatches binding, eviction and token."""
