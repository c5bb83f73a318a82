"""The kubectl of an installed master: where it comes from, and whether it fits the API server.

`wherry install` takes it from the image that Kubernetes publishes, or else from the distribution.
A kubectl that the owner has installed is never replaced or hidden.
"""
