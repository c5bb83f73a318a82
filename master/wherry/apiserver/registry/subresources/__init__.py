"""The subresources, one module each; `action_dispatch` dispatches binding, eviction and token."""
