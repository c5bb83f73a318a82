"""The subresources that have rules of their own, one module each.

`binding`, `eviction` and `token_request` perform an action. Begin with `action_dispatch.py`, which
dispatches these three. `approval`, `ephemeral`, `resize` and `scale` change a part of an object,
and the registry's `update.py` calls them.
"""
