"""The admission plugins that call webhooks.

`plugins` selects the webhooks for a request, `hook` calls a webhook, and `response` validates its
response.
"""
