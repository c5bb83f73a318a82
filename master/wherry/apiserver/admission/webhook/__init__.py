"""The admission plugins that call webhooks.

Begin with `plugins.py`, which selects the webhooks for a request. `hook.py` calls one webhook, and
`response.py` validates its response.
"""
